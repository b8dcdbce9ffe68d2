package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// SetCredentials adds a login to a request: the administrator's where it goes to CouchDB itself, else a worker's.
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

// Response is an HTTP response with its whole body.
type Response struct {
	Code   int
	Header http.Header
	Body   string
}

// JSON decodes the body as an object. It returns nil for another body.
func (a Response) JSON() map[string]any {
	var m map[string]any
	_ = json.Unmarshal([]byte(a.Body), &m)
	return m
}

// Do sends a request about the world's database to base, which is CouchDB or a sidecar.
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

// Direct sends a request to CouchDB without a sidecar, and fails the test at another status than want.
func (w *World) Direct(method, path, body string, want int) Response {
	w.T.Helper()
	bare := *w.Couch
	bare.User = nil
	a, err := w.Do(bare.String(), method, path, body)
	require.NoError(w.T, err)
	require.Equal(w.T, want, a.Code, "%s: %s %s", method, path, a.Body)
	return a
}

// DeleteDatabase deletes the world's database, and waits until CouchDB's cache of shards has followed. Until then
// CouchDB responds with 500 to requests for that database.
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

// StampToken reads the fencing token of a document.
func StampToken(a Response) int64 {
	var m struct {
		Fence struct {
			Token int64 `json:"fencing_token"`
		} `json:"fence"`
	}
	_ = json.Unmarshal([]byte(a.Body), &m)
	return m.Fence.Token
}

// BasicAuthHeader returns the header Authorization with CouchDB's user and password.
func (w *World) BasicAuthHeader() string {
	r := &http.Request{Header: make(http.Header)}
	w.SetCredentials(r)
	return r.Header.Get("Authorization")
}

// Change is a line of the database's feed: a document and the fencing token of its last write.
type Change struct {
	ID    string
	Token int64
	By    string
}

// Changes returns documents in the order of their last write.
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

// DocumentToken returns the fencing token of a document.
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

// MustPut writes a document and expects success.
func (s *Sidecar) MustPut(id, body string) {
	s.World.T.Helper()
	a, err := s.Put(id, body)
	if err != nil || a.Code != http.StatusCreated {
		s.World.T.Fatalf("put %s: %v %+v", id, err, a)
	}
}

// Get reads a document from CouchDB, without a sidecar.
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

// OutOfOrderChanges lists changes with a lower fencing token than an earlier change.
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
