package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// SetCredentials adds basic authentication to r. It uses the administrator's credentials if r goes
// directly to CouchDB, and the worker's credentials otherwise.
func (w *World) SetCredentials(r *http.Request) {
	u := w.WorkerCouch().User
	if r.Host == w.Couch.Host {
		u = w.Couch.User
	}
	if u != nil {
		pw, _ := u.Password()
		r.SetBasicAuth(u.Username(), pw)
	}
}

// Response is an HTTP response whose body has been read in full.
type Response struct {
	Code   int
	Header http.Header
	Body   string
}

// JSON decodes the body as a JSON object. It returns nil if the body isn't a JSON object.
func (a Response) JSON() map[string]any {
	var m map[string]any
	_ = json.Unmarshal([]byte(a.Body), &m)
	return m
}

// Do sends an HTTP request to the world's database. base is the URL of CouchDB or of a sidecar, and
// path is relative to the database.
func (w *World) Do(base, method, path, body string) (Response, error) {
	r, err := http.NewRequest(method, strings.TrimSuffix(base, "/")+"/"+w.DB+path, strings.NewReader(body))
	if err != nil {
		return Response{}, err
	}
	w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	return w.Send(r)
}

// Send sends a request on a new connection and reads the response.
func (w *World) Send(r *http.Request) (Response, error) {
	cl := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 60 * time.Second}
	res, err := cl.Do(r)
	if err != nil {
		return Response{}, err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	return Response{res.StatusCode, res.Header, string(b)}, err
}

// Direct sends a request straight to the world's CouchDB database, bypassing the sidecars. It fails
// the test unless the response status is want.
func (w *World) Direct(method, path, body string, want int) Response {
	w.T.Helper()
	bare := *w.Couch
	bare.User = nil
	a, err := w.Do(bare.String(), method, path, body)
	require.NoError(w.T, err)
	require.Equal(w.T, want, a.Code, "%s: %s %s", method, path, a.Body)
	return a
}

// DeleteDatabase deletes the world's database, and waits until CouchDB's shard cache reflects the
// deletion. Until then, CouchDB answers requests for the database with status 500.
func (w *World) DeleteDatabase() {
	w.T.Helper()
	w.Direct(http.MethodDelete, "", "", http.StatusOK)
	leasetest.Eventually(w.T, "CouchDB has finished the deletion", func() bool {
		a, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "", "")
		return err == nil && a.Code != http.StatusInternalServerError
	})
}

// Put writes a document through the sidecar.
func (s *Sidecar) Put(id, body string) (Response, error) {
	return s.World.Do("http://"+s.Couch, http.MethodPut, "/"+id, body)
}

// StampToken returns the fencing token that the sidecar stamped on the document in a's body, or 0
// if the document has no stamp.
func StampToken(a Response) int64 {
	var m struct {
		Fence struct {
			Token int64 `json:"fencing_token"`
		} `json:"fence"`
	}
	_ = json.Unmarshal([]byte(a.Body), &m)
	return m.Fence.Token
}

// BasicAuthHeader returns the value of the Authorization header that a worker sends to CouchDB.
func (w *World) BasicAuthHeader() string {
	r := &http.Request{Header: make(http.Header)}
	w.SetCredentials(r)
	return r.Header.Get("Authorization")
}

// Change is an entry in the database's changes feed: a document's ID and the fencing token of its
// latest write.
type Change struct {
	ID    string
	Token int64
	By    string
}

// Changes returns the documents in the world's database, in the order in which they were last
// written.
func (w *World) Changes() []Change {
	w.T.Helper()
	var feed struct {
		Results []struct {
			ID  string `json:"id"`
			Doc struct {
				By    string `json:"by"`
				Fence struct {
					Token int64 `json:"fencing_token"`
				} `json:"fence"`
			} `json:"doc"`
		} `json:"results"`
	}
	a := w.Direct(http.MethodGet, "/_changes?include_docs=true", "", http.StatusOK)
	require.NoError(w.T, json.Unmarshal([]byte(a.Body), &feed))
	var out []Change
	for _, r := range feed.Results {
		if r.ID != WritersDocument {
			out = append(out, Change{r.ID, r.Doc.Fence.Token, r.Doc.By})
		}
	}
	return out
}

// DocumentToken reads a document directly from CouchDB, and returns the fencing token of its latest
// write.
func (w *World) DocumentToken(id string) uint64 {
	w.T.Helper()
	var doc struct {
		Fence json.RawMessage `json:"fence"`
	}
	require.NoError(w.T, json.Unmarshal([]byte(w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).Body), &doc))
	s, err := fence.ParseDocument(doc.Fence)
	require.NoError(w.T, err)
	return s.Token
}

// MustPut writes a document through the sidecar, and fails the test unless the response is 201
// Created.
func (s *Sidecar) MustPut(id, body string) {
	s.World.T.Helper()
	a, err := s.Put(id, body)
	if err != nil || a.Code != http.StatusCreated {
		s.World.T.Fatalf("put %s: %v %+v", id, err, a)
	}
}

// Get reads a document directly from CouchDB, bypassing the sidecars.
func (w *World) Get(id string) map[string]any {
	w.T.Helper()
	return w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).JSON()
}

// CouchURLWithoutAuth returns CouchDB's URL without credentials.
func (w *World) CouchURLWithoutAuth() string {
	u := *w.Couch
	u.User = nil
	return u.String()
}

// OutOfOrderChanges describes each change whose fencing token is lower than the token of an earlier
// change in cs.
func OutOfOrderChanges(cs []Change) []string {
	var out []string
	high := int64(0)
	for _, c := range cs {
		if c.Token < high {
			out = append(out, fmt.Sprintf("%s of token %d changed after token %d", c.ID, c.Token, high))
		}
		high = max(high, c.Token)
	}
	return out
}

// SendThrough sends a request of a worker through the sidecar.
func SendThrough(s *Sidecar, method, path, body string, header ...string) Response {
	s.World.T.Helper()
	r, err := http.NewRequest(method, "http://"+s.Couch+"/"+s.World.DB+path, strings.NewReader(body))
	require.NoError(s.World.T, err)
	s.World.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i+1 < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	a, err := s.World.Send(r)
	require.NoError(s.World.T, err)
	return a
}

// StartPartialPut sends a PUT with only the first part of its body.
func StartPartialPut(s *Sidecar, path string, length int, half string) net.Conn {
	s.World.T.Helper()
	c, err := net.Dial("tcp", s.Couch)
	require.NoError(s.World.T, err)
	s.World.T.Cleanup(func() { _ = c.Close() })
	fmt.Fprintf(c, "PUT /%s/%s HTTP/1.1\r\nHost: couch\r\nAuthorization: %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", s.World.DB, path, s.World.BasicAuthHeader(), length, half)
	return c
}

// WaitUntilWritable repeats a write until it succeeds.
func WaitUntilWritable(s *Sidecar, id string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "it writes again", func() bool { a, err := s.Put(id, `{}`); return err == nil && a.Code == http.StatusCreated })
}

// AssertTokenIncreased checks that the later document has a higher fencing token than the earlier one.
func AssertTokenIncreased(w *World, earlier, later string) {
	w.T.Helper()
	if before, after := w.DocumentToken(earlier), w.DocumentToken(later); after <= before {
		w.T.Errorf("token %d after %d", after, before)
	}
}
