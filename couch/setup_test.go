package couch

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs/jobstest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// setup is a handler in front of the real server.
type setup struct {
	t      *testing.T
	gate   *fencetest.Gate
	memory *fencetest.MemoStore
	leases *fencetest.Leases
	policy *policy.Policy
	h      *Handler
	url    string
	direct string
	user   *url.Userinfo
	db     string
	up     *url.URL
}

// couchURL is the real server.
func couchURL(t *testing.T) *url.URL {
	t.Helper()
	return leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
}

// newSetup makes a database of its own and a handler in front of it.
func newSetup(t *testing.T, mod ...func(*Options)) *setup {
	t.Helper()
	return setupAt(t, couchURL(t), mod...)
}

// setupAt is newSetup for a given server.
func setupAt(t *testing.T, up *url.URL, mod ...func(*Options)) *setup {
	t.Helper()
	s := &setup{t: t, gate: &fencetest.Gate{}, leases: &fencetest.Leases{Refs: []leaseclient.Ref{fencetest.Ref("x", 5)}}, user: up.User, up: up}
	s.memory = &fencetest.MemoStore{Gate: s.gate}
	s.db = "t" + strings.TrimPrefix(leaseclient.NewID(""), "_")
	bare := *up
	bare.User = nil
	s.direct = strings.TrimSuffix(bare.String(), "/")
	o := withLimits(t, Options{Upstream: clientOf(t, up), Policy: func() *policy.Policy { return s.policy }, Leases: s.leases, Gate: s.gate, Memos: s.memory})
	for _, m := range mod {
		m(&o)
	}
	h, err := New(o)
	require.NoError(t, err)
	s.h = h
	srv := httptest.NewServer(h)
	t.Cleanup(func() { srv.Close(); http.DefaultClient.CloseIdleConnections() })
	s.url = srv.URL
	// One shard: feeds have no order between shards.
	s.must(s.do("PUT", s.direct+"/"+s.db+"?q=1", "", nil), 201)
	t.Cleanup(func() { s.do("DELETE", s.direct+"/"+s.db, "", nil) })
	return s
}

// reply is an answer that was read.
type reply struct {
	code   int
	header http.Header
	body   string
}

// member reads one member of a JSON answer.
func (r reply) member(name string) string {
	var m map[string]any
	if json.Unmarshal([]byte(r.body), &m) != nil {
		return ""
	}
	s, _ := m[name].(string)
	return s
}

// do sends a request with the server's credentials.
func (s *setup) do(method, target, body string, header map[string]string) reply {
	s.t.Helper()
	r, err := http.NewRequest(method, target, strings.NewReader(body))
	require.NoError(s.t, err)
	if body == "" {
		r.Body, r.ContentLength = http.NoBody, 0
	} else {
		r.Header.Set("Content-Type", "application/json")
	}
	if s.user != nil {
		pw, _ := s.user.Password()
		r.SetBasicAuth(s.user.Username(), pw)
	}
	for k, v := range header {
		r.Header.Set(k, v)
	}
	res, err := http.DefaultClient.Do(r)
	require.NoError(s.t, err, "%s: %s", method, target)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(s.t, err)
	return reply{res.StatusCode, res.Header, string(b)}
}

// via sends a request through the handler.
func (s *setup) via(method, path, body string, header ...string) reply {
	s.t.Helper()
	m := map[string]string{}
	for i := 0; i+1 < len(header); i += 2 {
		m[header[i]] = header[i+1]
	}
	return s.do(method, s.url+"/"+s.db+path, body, m)
}

// stored reads a document directly from the server.
func (s *setup) stored(path string) reply {
	s.t.Helper()
	return s.do("GET", s.direct+"/"+s.db+path, "", nil)
}

// must expects a status.
func (s *setup) must(r reply, code int) reply {
	s.t.Helper()
	if r.code != code {
		s.t.Fatalf("status %d, want %d: %s", r.code, code, r.body)
	}
	return r
}

// refused expects a refusal of the sidecar's own.
func (s *setup) refused(r reply, code leaseclient.Code) {
	s.t.Helper()
	if r.code != 403 || r.header.Get("Fencerider-Code") != string(code) || r.member("error") != "forbidden" || !strings.HasPrefix(r.member("reason"), string(code)+": ") || r.member("correlation_id") == "" {
		s.t.Fatalf("status %d, code %q: %s", r.code, r.header.Get("Fencerider-Code"), r.body)
	}
}

// stampOf reads the stamp of a stored document.
func (s *setup) stampOf(path string) fence.Stamp {
	s.t.Helper()
	var m map[string]json.RawMessage
	r := s.must(s.stored(path), 200)
	require.NoError(s.t, json.Unmarshal([]byte(r.body), &m))
	st, err := fence.ParseDocument(m["fence"])
	if err != nil {
		s.t.Fatalf("%v in %s", err, r.body)
	}
	return st
}

// config changes a setting of the server until the test ends. Such a test does not run in parallel.
func (s *setup) config(section, key, value string) {
	s.t.Helper()
	at := s.direct + "/_node/_local/_config/" + section + "/" + key
	old := s.do("GET", at, "", nil)
	s.must(s.do("PUT", at, strconv.Quote(value), nil), 200)
	s.t.Cleanup(func() {
		if old.code == http.StatusOK {
			s.do("PUT", at, old.body, nil)
		} else {
			s.do("DELETE", at, "", nil)
		}
	})
}

// requireCommitsEnded checks that every accepted commit was ended or abandoned exactly once.
func (s *setup) requireCommitsEnded() {
	s.t.Helper()
	if missing, twice := s.gate.Open(); len(missing)+len(twice) != 0 {
		s.t.Errorf("not given back %v, twice %v", missing, twice)
	}
}

// clientOf returns a client whose connections end with the test.
func clientOf(t testing.TB, u *url.URL) client.Couch {
	c := client.New(u, client.Options{})
	t.Cleanup(c.Close)
	return c
}

// Limits of the handlers under test.
const (
	testMaxBody     = 64 << 20
	testMaxBulkDocs = 10_000
	testMaxWrites   = 64
)

// withLimits returns options with the limits that a sidecar has by default, and with a memory budget that must be empty
// at the end of the test.
func withLimits(t testing.TB, o Options) Options {
	o.Budget = fencetest.Budget(t, 1<<30)
	o.Results, o.AwaitMessages = jobstest.NoResults{}, fencetest.NoMessages
	o.MaxBody, o.MaxBulkDocs, o.MaxWrites = testMaxBody, testMaxBulkDocs, testMaxWrites
	o.MaxAttachment, o.MaxPayload, o.Timeout = 1<<30, 1<<20, 15*time.Second
	return o
}
