package registry_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// server is the real CouchDB.
func server(t *testing.T) *url.URL {
	t.Helper()
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	return u
}

// fixture is one test's database.
type fixture struct {
	*registry.Registry
	t  *testing.T
	u  *url.URL
	db string
}

// open opens a registry on a database that does not exist yet.
func open(t *testing.T) *fixture {
	t.Helper()
	c := &fixture{t: t, u: server(t), db: strings.ToLower(strings.ReplaceAll(leaseclient.NewID("r"), "_", "-"))}
	c.Registry = c.openAnother(c.u)
	t.Cleanup(func() { c.do(http.MethodDelete, "", nil) })
	return c
}

// openAnother opens one more registry on the same database, by way of a URL.
func (c *fixture) openAnother(u *url.URL) *registry.Registry {
	c.t.Helper()
	r, err := registry.Open(registry.Options{Couch: client.New(u, client.Options{}), Database: c.db, Namespace: "ns"})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = r.Close() })
	return r
}

// do sends a request to the database.
func (c *fixture) do(method, path string, body []byte) (int, []byte) {
	c.t.Helper()
	r, err := http.NewRequest(method, c.u.JoinPath(c.db).String()+path, bytes.NewReader(body))
	require.NoError(c.t, err)
	pw, _ := c.u.User.Password()
	r.SetBasicAuth(c.u.User.Username(), pw)
	r.Header.Set("Content-Type", "application/json")
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(r)
	require.NoError(c.t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(c.t, err)
	return res.StatusCode, b
}

// path is that of an identity's document.
func path(id leaseclient.Identity) string {
	return "/" + url.PathEscape("ns:"+strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix))
}

// stored is what the database holds for an identity.
func (c *fixture) stored(id leaseclient.Identity) map[string]any {
	c.t.Helper()
	code, b := c.do(http.MethodGet, path(id), nil)
	require.Equal(c.t, http.StatusOK, code, "%s", b)
	var m map[string]any
	require.NoError(c.t, json.Unmarshal(b, &m))
	return m
}

// identity makes one.
func identity(t *testing.T, key string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "tenant", ProgramID: "program", TargetNamespace: "ns", TargetID: key, ActorName: "actor"}.Normalize()
	require.NoError(t, err)
	return id
}

// requireRefused wants the registry to contradict.
func requireRefused(t *testing.T, err error) {
	t.Helper()
	if _, ok := errors.AsType[*leaseclient.RegistryError](err); !ok {
		t.Errorf("not refused: %v", err)
	}
}

func TestEntryIsOnlyEverRaised(t *testing.T) {
	c := open(t)
	id := identity(t, "a")
	if got, err := c.Lookup(t.Context(), id); err != nil || got.Identity != id || got.Highest() != 0 {
		t.Errorf("before anything: %+v %v", got, err)
	}
	for _, step := range []struct {
		token uint64
		lease string
		ok    bool
	}{
		{5, "lease_a", true}, {5, "lease_a", true}, {5, "lease_b", false}, {4, "lease_a", false}, {9, "lease_c", true}, {5, "lease_a", false}, {1 << 52, "lease_d", true},
	} {
		err := c.Register(t.Context(), id, step.token, step.lease, "request_a")
		if step.ok && err != nil {
			t.Errorf("the registration %+v is refused: %v", step, err)
		} else if !step.ok {
			requireRefused(t, err)
		}
	}
	if m := c.stored(id); m["fencing_token"] != float64(1<<52) || m["lease_id"] != "lease_d" || m["lock_key"] != id.LockKey() {
		t.Errorf("stored: %v", m)
	}
}

func TestConcurrentLookupsEachFindTheirOwnEntry(t *testing.T) {
	const targets, everyRegistered = 60, 3
	c := open(t)
	tokens := make([]uint64, targets)
	for i := 0; i < targets; i += everyRegistered {
		tokens[i] = uint64(i + 1)
		require.NoError(t, c.Register(t.Context(), identity(t, fmt.Sprint(i)), tokens[i], "lease_a", ""))
	}

	var group sync.WaitGroup
	for i, token := range tokens {
		id := identity(t, fmt.Sprint(i))
		group.Go(func() {
			known, err := c.Lookup(t.Context(), id)
			assert.NoError(t, err)
			assert.Equal(t, token, known.Token)
		})
	}
	group.Wait()
}

func TestRevokedTokensAreRefusedFromThenOn(t *testing.T) {
	c := open(t)
	id, fresh := identity(t, "a"), identity(t, "never-committed")
	for _, err := range []error{c.Register(t.Context(), id, 5, "lease_a", "request_a"), c.Revoke(t.Context(), id, 5), c.Revoke(t.Context(), id, 3), c.Revoke(t.Context(), fresh, 2)} {
		require.NoError(t, err)
	}
	requireRefused(t, c.Register(t.Context(), id, 5, "lease_a", "request_a"))
	requireRefused(t, c.Register(t.Context(), fresh, 2, "lease_x", "request_a"))
	assert.NoError(t, c.Register(t.Context(), id, 6, "lease_b", "request_a"))
	if got, err := c.Lookup(t.Context(), id); assert.NoError(t, err) {
		assert.Equal(t, uint64(6), got.Token, "%+v", got)
		assert.Equal(t, uint64(5), got.RevokedThrough, "%+v", got)
	}
}

// TestConcurrentRegistrationsKeepTheHighestToken has many leases of one identity register at once.
func TestConcurrentRegistrationsKeepTheHighestToken(t *testing.T) {
	const n = 20
	c := open(t)
	id := identity(t, "a")
	var wg sync.WaitGroup
	errs := make([]error, n)
	for i := range n {
		wg.Go(func() {
			for {
				errs[i] = c.Register(t.Context(), id, uint64(i+1), fmt.Sprint("lease_", i+1), "request_a")
				if _, said := errors.AsType[*leaseclient.RegistryError](errs[i]); said || errs[i] == nil {
					return
				}
			}
		})
	}
	wg.Wait()
	m := c.stored(id)
	assert.Equal(t, float64(n), m["fencing_token"], "%v", m)
	assert.Equal(t, fmt.Sprint("lease_", n), m["lease_id"], "%v", m)
	assert.NoError(t, errs[n-1], "the highest was refused")
}

// TestTwoLeasesOfOneTokenHaveOneWinner is what the registry is for.
func TestTwoLeasesOfOneTokenHaveOneWinner(t *testing.T) {
	c := open(t)
	other := c.openAnother(c.u)
	for round := range 50 {
		id := identity(t, fmt.Sprint("round-", round))
		var wg sync.WaitGroup
		errs := make([]error, 2)
		for i, r := range []*registry.Registry{c.Registry, other} {
			wg.Go(func() { errs[i] = r.Register(t.Context(), id, 7, fmt.Sprint("lease_", i), "request_a") })
		}
		wg.Wait()
		winner := 0
		if errs[0] != nil {
			winner = 1
		}
		if errs[winner] != nil || errs[1-winner] == nil {
			t.Fatalf("round %d: %v", round, errs)
		}
		requireRefused(t, errs[1-winner])
		if m := c.stored(id); m["lease_id"] != fmt.Sprint("lease_", winner) {
			t.Fatalf("round %d: %v", round, m)
		}
	}
}

// conflict adds a revision that does not follow the one that is there. What is changed to nil is
// left out.
func (c *fixture) conflict(id leaseclient.Identity, rev string, change map[string]any) {
	c.t.Helper()
	doc := c.stored(id)
	for k, v := range change {
		if doc[k] = v; v == nil {
			delete(doc, k)
		}
	}
	doc["_rev"] = rev
	b, err := json.Marshal(map[string]any{"new_edits": false, "docs": []any{doc}})
	require.NoError(c.t, err)
	code, answer := c.do(http.MethodPost, "/_bulk_docs", b)
	require.Equal(c.t, http.StatusCreated, code, "%s", answer)
}

func TestConflictingRevisionsAreReadAsTheHighestOfEach(t *testing.T) {
	c := open(t)
	id := identity(t, "a")
	require.NoError(t, c.Register(t.Context(), id, 5, "lease_a", "request_a"))
	// The one that loses by CouchDB's rule is the one that knows more.
	c.conflict(id, "1-0000000000000000000000000000000a", map[string]any{"fencing_token": 9, "lease_id": "lease_z", "revoked_through": 3})
	if got, err := c.Lookup(t.Context(), id); assert.NoError(t, err) {
		assert.Equal(t, uint64(9), got.Token, "%+v", got)
		assert.Equal(t, "lease_z", got.LeaseID, "%+v", got)
		assert.Equal(t, uint64(3), got.RevokedThrough, "%+v", got)
	}
	requireRefused(t, c.Register(t.Context(), id, 6, "lease_b", "request_a"))
	got, _, err := c.Page(t.Context(), "", 10)
	if err != nil || len(got) != 1 || got[0].Token != 9 {
		t.Errorf("page: %+v %v", got, err)
	}
	require.NoError(t, c.Register(t.Context(), id, 10, "lease_c", "request_a"))
	m := c.stored(id)
	assert.Equal(t, 10.0, m["fencing_token"], "%v", m)
	assert.Equal(t, 3.0, m["revoked_through"], "%v", m)
	assert.Nil(t, m["_conflicts"], "%v", m)
	// Two leases of one token: it is nobody's.
	c.conflict(id, "1-0000000000000000000000000000000b", map[string]any{"fencing_token": 10, "lease_id": "lease_d"})
	requireRefused(t, c.Register(t.Context(), id, 10, "lease_c", "request_a"))
	requireRefused(t, c.Register(t.Context(), id, 10, "lease_d", "request_a"))
}

func TestCorruptEntryIsRefusedAndLeftAlone(t *testing.T) {
	id, other := identity(t, "a"), identity(t, "b")
	for name, change := range map[string]map[string]any{
		"version": {"version": 2}, "another identity": {"identity": json.RawMessage(other.Canonical())}, "another lock": {"lock_key": other.LockKey()},
		"no identity": {"identity": nil}, "an empty identity": {"identity": json.RawMessage("null")},
		"a lease without a token": {"fencing_token": 0}, "a token without a lease": {"lease_id": ""},
		"over the limit": {"fencing_token": json.Number("9007199254740993")}, "text": {"fencing_token": "5"}, "negative": {"revoked_through": -1},
		"too many requests": {"requests": slices.Repeat([]string{"request_a"}, leaseclient.MaxRegisteredRequests+1)}, "no request": {"requests": []string{"a b"}},
	} {
		// A revision that wins by CouchDB's rule, and one that does not, count alike.
		for _, rev := range []string{"9-0000000000000000000000000000000a", "1-0000000000000000000000000000000a"} {
			c := open(t)
			for _, err := range []error{c.Revoke(t.Context(), id, 1), c.Register(t.Context(), id, 5, "lease_a", "request_a")} {
				require.NoError(t, err)
			}
			c.conflict(id, rev, change)
			before := c.stored(id)
			_, lookup := c.Lookup(t.Context(), id)
			_, _, page := c.Page(t.Context(), "", 10)
			for op, err := range map[string]error{"register": c.Register(t.Context(), id, 9, "lease_b", "request_a"), "revoke": c.Revoke(t.Context(), id, 9), "lookup": lookup, "page": page} {
				if err == nil {
					t.Errorf("%s in %s: %s took it", name, rev, op)
				}
				if _, refusal := errors.AsType[*leaseclient.RegistryError](err); refusal {
					t.Errorf("%s in %s: %s took it for a refusal", name, rev, op)
				}
			}
			if got := c.stored(id); got["_rev"] != before["_rev"] {
				t.Errorf("%s in %s: it was changed", name, rev)
			}
		}
	}
}

func TestPagesAreCompleteAndOfOneNamespace(t *testing.T) {
	c := open(t)
	if got, next, err := c.Page(t.Context(), "", 10); err != nil || len(got) != 0 || next != "" {
		t.Errorf("without a database: %v %q %v", got, next, err)
	}
	elsewhere, err := registry.Open(registry.Options{Couch: client.New(c.u, client.Options{}), Database: c.db, Namespace: "ns2"})
	require.NoError(t, err)
	defer elsewhere.Close()
	want := map[leaseclient.Identity]uint64{}
	for i := range 23 {
		id := identity(t, fmt.Sprint("t", i))
		want[id] = uint64(i + 1)
		require.NoError(t, c.Register(t.Context(), id, uint64(i+1), "lease_a", "request_a"))
		require.NoError(t, elsewhere.Register(t.Context(), id, 99, "lease_b", "request_a"))
	}
	got := map[leaseclient.Identity]uint64{}
	pages := 0
	for after := ""; ; pages++ {
		entries, next, err := c.Page(t.Context(), after, 5)
		require.NoError(t, err)
		for _, e := range entries {
			got[e.Identity] = e.Token
		}
		if after = next; after == "" {
			break
		}
	}
	if len(got) != len(want) || pages != 4 {
		t.Errorf("%d entries on %d pages", len(got), pages+1)
	}
	for id, n := range want {
		assert.Equal(t, n, got[id], id.TargetID)
	}
}

// TestWriteOnTooFewNodesIsNoSuccess puts a proxy between that answers as a cluster
// does that has lost nodes.
func TestWriteOnTooFewNodesIsNoSuccess(t *testing.T) {
	c := open(t)
	id := identity(t, "a")
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: c.u.Scheme, Host: c.u.Host})
	few := true
	proxy.ModifyResponse = func(r *http.Response) error {
		if few && r.Request.Method == http.MethodPut && r.StatusCode == http.StatusCreated && strings.Count(r.Request.URL.Path, "/") > 1 {
			r.StatusCode, r.Status = http.StatusAccepted, "202 Accepted"
		}
		return nil
	}
	front := httptest.NewServer(proxy)
	defer front.Close()
	u := *c.u
	u.Host = strings.TrimPrefix(front.URL, "http://")
	r := c.openAnother(&u)
	err := r.Register(t.Context(), id, 5, "lease_a", "request_a")
	assert.ErrorContains(t, err, "too few CouchDB nodes confirmed")
	if strings.Contains(fmt.Sprint(err), c.u.User.String()) {
		t.Errorf("the error shows credentials: %v", err)
	}
	// It is there on some node. Asked again, it is written again, not believed.
	before := c.stored(id)["_rev"]
	few = false
	require.NoError(t, r.Register(t.Context(), id, 5, "lease_a", "request_a"))
	if c.stored(id)["_rev"] == before {
		t.Error("a write on too few nodes was taken for one on enough")
	}
}

// roundTripFunc is the way to CouchDB with a function in it.
type roundTripFunc func(r *http.Request) (*http.Response, error)

// RoundTrip implements [http.RoundTripper].
func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// refusing opens a registry on the same database whose requests are answered with a status where
// that is wanted, and counts them.
func (c *fixture) refusing(refuse func(r *http.Request) bool, status int, timeout time.Duration) (r *registry.Registry, asked *int) {
	c.t.Helper()
	asked = new(int)
	server := client.New(c.u, client.Options{}).WithMiddleware(func(next http.RoundTripper) http.RoundTripper {
		return roundTripFunc(func(r *http.Request) (*http.Response, error) {
			if *asked++; !refuse(r) {
				return next.RoundTrip(r)
			}
			body := io.NopCloser(strings.NewReader(`{"error":"no","reason":"no"}`))
			return &http.Response{StatusCode: status, Header: http.Header{"Content-Type": {"application/json"}}, Body: body, Request: r}, nil
		})
	})
	r, err := registry.Open(registry.Options{Couch: server, Database: c.db, Namespace: "ns", Timeout: timeout})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = r.Close() })
	return r, asked
}

// TestWriteOnABrokenConnectionIsRetried: CouchDB closes connections that are kept for
// the next request, and a lease must not be refused for that.
func TestWriteOnABrokenConnectionIsRetried(t *testing.T) {
	for name, taken := range map[string]bool{"before CouchDB has it": false, "before the answer": true} {
		c := open(t)
		id := identity(t, "a")
		require.NoError(t, c.Register(t.Context(), id, 1, "lease_a", "request_a"))
		breaks := 1
		server := client.New(c.u, client.Options{}).WithMiddleware(func(next http.RoundTripper) http.RoundTripper {
			return roundTripFunc(func(r *http.Request) (*http.Response, error) {
				if r.Method != http.MethodPut || breaks == 0 {
					return next.RoundTrip(r)
				}
				if taken {
					res, err := next.RoundTrip(r)
					if err != nil {
						return nil, err
					}
					_ = res.Body.Close()
				}
				breaks--
				return nil, syscall.EPIPE
			})
		})
		r, err := registry.Open(registry.Options{Couch: server, Database: c.db, Namespace: "ns"})
		require.NoError(t, err)
		assert.NoError(t, r.Register(t.Context(), id, 2, "lease_b", "request_b"), name)
		got := c.stored(id)
		assert.Equal(t, 2.0, got["fencing_token"], "%s: %v", name, got)
		assert.Equal(t, "lease_b", got["lease_id"], "%s: %v", name, got)
		// A server that is away stays an error.
		breaks = 100
		assert.ErrorIs(t, r.Register(t.Context(), id, 3, "lease_c", "request_c"), syscall.EPIPE, name)
		_ = r.Close()
	}
}

// TestCouchDBRefusalFailsTheCall has it refuse everything from one request on. No call reports
// success for that, nor takes it for the word of another lease.
func TestCouchDBRefusalFailsTheCall(t *testing.T) {
	calls := map[string]func(r *registry.Registry, id leaseclient.Identity) error{
		"register": func(r *registry.Registry, id leaseclient.Identity) error {
			return r.Register(t.Context(), id, 9, "lease_b", "request_b")
		},
		"revoke": func(r *registry.Registry, id leaseclient.Identity) error { return r.Revoke(t.Context(), id, 9) },
		"lookup": func(r *registry.Registry, id leaseclient.Identity) error {
			_, err := r.Lookup(t.Context(), id)
			return err
		},
		"page": func(r *registry.Registry, _ leaseclient.Identity) error {
			_, _, err := r.Page(t.Context(), "", 10)
			return err
		},
		"ready": func(r *registry.Registry, _ leaseclient.Identity) error { return r.Ready(t.Context()) },
	}
	for op, call := range calls {
		for _, there := range []bool{false, true} {
			for n, reached := 1, true; reached; n++ {
				c := open(t)
				id := identity(t, "a")
				if there { // with two revisions, which are read one by one
					require.NoError(t, c.Register(t.Context(), id, 5, "lease_a", "request_a"))
					c.conflict(id, "1-0000000000000000000000000000000a", map[string]any{"revoked_through": 3})
				}
				left := n
				r, asked := c.refusing(func(*http.Request) bool { left--; return left <= 0 }, http.StatusForbidden, 0)
				err := call(r, id)
				known, lookup := c.Lookup(t.Context(), id)
				require.NoError(t, lookup)
				reached = *asked >= n
				done := !reached
				if op == "register" || op == "revoke" {
					done = known.Highest() == 9
				}
				if _, refusal := errors.AsType[*leaseclient.RegistryError](err); refusal || (err == nil) != done {
					t.Errorf("%s, there: %v, request %d of %d is refused: %v, %+v", op, there, n, *asked, err, known)
				}
			}
		}
	}
}

// TestUpdateFailsAfterRepeatedConflicts after a number of attempts, or when time is up.
func TestUpdateFailsAfterRepeatedConflicts(t *testing.T) {
	for timeout, want := range map[time.Duration]string{0: "repeated conflicts", 50 * time.Millisecond: context.DeadlineExceeded.Error()} {
		c := open(t)
		r, asked := c.refusing(func(r *http.Request) bool { return r.Method == http.MethodPut && strings.Count(r.URL.Path, "/") > 1 }, http.StatusConflict, timeout)
		if err := r.Revoke(t.Context(), identity(t, "a"), 9); err == nil || !strings.Contains(err.Error(), want) || *asked > 100 {
			t.Errorf("after %d requests in %v: %v", *asked, timeout, err)
		}
	}
}

func TestInvalidOptionsAreRefused(t *testing.T) {
	for name, o := range map[string]registry.Options{
		"no URL": {Namespace: "ns"}, "another scheme": {Couch: client.New(&url.URL{Scheme: "ftp", Host: "x"}, client.Options{}), Namespace: "ns"}, "no namespace": {Couch: client.New(&url.URL{Scheme: "http", Host: "x"}, client.Options{})},
	} {
		if r, err := registry.Open(o); err == nil {
			t.Errorf("%s: accepted", name)
			_ = r.Close()
		}
	}
	r, err := registry.Open(registry.Options{Couch: client.New(&url.URL{Scheme: "http", Host: "127.0.0.1:1", User: url.UserPassword("u", "hunter2")}, client.Options{}), Namespace: "ns"})
	require.NoError(t, err)
	defer r.Close()
	for op, err := range map[string]error{"ready": r.Ready(t.Context()), "register": r.Register(t.Context(), identity(t, "a"), 1, "lease_a", "request_a")} {
		if assert.Error(t, err, op) {
			assert.NotContains(t, err.Error(), "hunter2", "%s: %v", op, err)
		}
	}
}

// TestReadyReportsWrongCredentials: the status of a sidecar shows this code, not that the registry is unreachable.
func TestReadyReportsWrongCredentials(t *testing.T) {
	c := open(t)
	u := *c.u
	u.User = url.UserPassword("nobody", "wrong")
	if err := c.openAnother(&u).Ready(t.Context()); leaseclient.CodeOf(err) != leaseclient.CodeInvalidCredential {
		t.Errorf("a wrong login is %q: %v", leaseclient.CodeOf(err), err)
	}
}
