package registry_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
)

// laggingReplica is a cluster whose reads come from a copy that has missed the latest writes. The
// real server takes the writes, and refuses what does not follow its latest revision.
type laggingReplica struct {
	mu sync.Mutex
	// old holds the answers of the lagging copy, by request; nil while it is in step.
	old map[string][]byte
	// few has writes answered as if too few nodes had taken them.
	few bool
	// misses says how many reads are answered so; the next one is in step.
	misses int
	// written, when set, is called after an entry was written and before the answer.
	written func()
}

// lag keeps what the server answers to some requests.
func (l *laggingReplica) lag(c *fixture, misses int, paths ...string) {
	c.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.old, l.misses = map[string][]byte{}, misses
	for _, p := range paths {
		_, l.old[p] = c.do(http.MethodGet, p, nil)
	}
}

// cluster returns a registry that goes through it.
func (l *laggingReplica) cluster(c *fixture) *registry.Registry {
	c.t.Helper()
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: c.u.Scheme, Host: c.u.Host})
	proxy.ModifyResponse = func(res *http.Response) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.written != nil && res.Request.Method == http.MethodPut && strings.Contains(res.Request.URL.Path, "/ns:") {
			l.written()
		}
		if l.few && res.Request.Method == http.MethodPut && res.StatusCode == http.StatusCreated {
			res.StatusCode, res.Status = http.StatusAccepted, "202 Accepted"
		}
		if res.Request.Method != http.MethodGet || res.StatusCode >= http.StatusInternalServerError {
			return nil
		}
		b, err := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if err != nil {
			return err
		}
		path := strings.TrimPrefix(res.Request.URL.Path, "/"+c.db)
		if path == "" || path == "/" {
			b = bytes.Replace(b, []byte(`"n":1`), []byte(`"n":3`), 1)
			if !bytes.Contains(b, []byte(`"n":3`)) {
				b = bytes.Replace(b, []byte("{"), []byte(`{"cluster":{"q":2,"n":3,"w":2,"r":2},`), 1)
			}
		}
		if old, ok := l.old[path]; ok && l.misses > 0 {
			l.misses--
			b = old
			if res.StatusCode = http.StatusOK; bytes.Contains(old, []byte(`"not_found"`)) {
				res.StatusCode = http.StatusNotFound
			}
		}
		res.Body, res.ContentLength = io.NopCloser(bytes.NewReader(b)), int64(len(b))
		res.Header.Set("Content-Length", fmt.Sprint(len(b)))
		res.Header.Del("Etag")
		return nil
	}
	front := httptest.NewServer(proxy)
	c.t.Cleanup(front.Close)
	u := *c.u
	u.Host = strings.TrimPrefix(front.URL, "http://")
	return c.openAnother(&u)
}

// TestLaggingReplicaIsNotTrusted: what a cluster answers to a read may be old, and
// a token that is judged by it could be given out again.
func TestLaggingReplicaIsNotTrusted(t *testing.T) {
	for name, tc := range map[string]struct {
		// before is registered when the copy is in step, zero for nothing.
		before uint64
		// misses is how many reads are old. The read behind a probe is not, since most copies answer then.
		misses int
	}{"of an entry": {5, 2}, "of a new entry": {0, 1}} {
		t.Run(name, func(t *testing.T) {
			c, l := open(t), &laggingReplica{}
			r := l.cluster(c)
			id, other := identity(t, "a"), identity(t, "b")
			require.NoError(t, c.Register(t.Context(), other, 1, "lease_other", "request_other"))
			if tc.before > 0 {
				require.NoError(t, c.Register(t.Context(), id, tc.before, "lease_a", "request_a"))
			}
			l.lag(c, tc.misses, path(id), "/_all_docs?include_docs=true")
			listing := l.old["/_all_docs?include_docs=true"]
			require.NoError(t, c.Register(t.Context(), id, 9, "lease_b", "request_b"))
			if got, err := r.Lookup(t.Context(), id); err != nil || got.Token != 9 {
				t.Errorf("looked up: %+v %v", got, err)
			}
			if tc.before == 0 {
				return // a listing without the entry says nothing about it
			}
			l.mu.Lock()
			l.old, l.misses = map[string][]byte{"/_all_docs": listing}, 1
			l.mu.Unlock()
			page, _, err := r.Page(t.Context(), "", 10)
			require.NoError(t, err)
			require.Len(t, page, 2)
			for _, e := range page {
				if e.Identity == id && e.Token != 9 {
					t.Errorf("listed: %+v", e)
				}
			}
		})
	}
}

// TestMissingEntryInAClusterIsVerifiedByAProbeWrite: an identity that never committed gets no
// entry that somebody could see, however often it is looked up.
func TestMissingEntryInAClusterIsVerifiedByAProbeWrite(t *testing.T) {
	c, l := open(t), &laggingReplica{}
	r := l.cluster(c)
	id := identity(t, "a")
	for range 3 {
		got, err := r.Lookup(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, id, got.Identity, "%+v", got)
		require.Zero(t, got.Highest(), "%+v", got)
	}
	code, b := c.do(http.MethodGet, path(id), nil)
	assert.Equal(t, http.StatusNotFound, code, "%s", b)
	if page, _, err := r.Page(t.Context(), "", 10); assert.NoError(t, err) {
		assert.Empty(t, page)
	}
	// The word of one copy that there is no entry proves nothing.
	l.mu.Lock()
	l.few = true
	l.mu.Unlock()
	if got, err := r.Lookup(t.Context(), id); err == nil {
		t.Errorf("proved by too few copies: %+v", got)
	}
	l.mu.Lock()
	l.few = false
	l.mu.Unlock()
	// A sidecar that knows nothing of this writes its entry as ever.
	require.NoError(t, c.Register(t.Context(), id, 1, "lease_a", "request_a"))
	if got, err := r.Lookup(t.Context(), id); assert.NoError(t, err) {
		assert.Equal(t, uint64(1), got.Token, "%+v", got)
		assert.Equal(t, "lease_a", got.LeaseID, "%+v", got)
	}
}

// TestWriteInAClusterIsReadAgain has another lease get the same token beside the write. Two writers of a
// cluster can both be told that they have succeeded.
func TestWriteInAClusterIsReadAgain(t *testing.T) {
	c, l := open(t), &laggingReplica{}
	id := identity(t, "a")
	require.NoError(t, c.Register(t.Context(), id, 5, "lease_other", "request_other"))
	other := c.stored(id)
	other["_rev"] = "1-" + strings.Repeat("f", 32)
	rival, err := json.Marshal(map[string]any{"new_edits": false, "docs": []any{other}})
	require.NoError(t, err)
	// A second database gets that entry as a conflicting revision, directly behind the write.
	c = open(t)
	l.written = func() { c.do(http.MethodPost, "/_bulk_docs", rival) }
	requireRefused(t, l.cluster(c).Register(t.Context(), id, 5, "lease_a", "request_a"))
}

func TestCeilingsOfAClusterComeFromAQuorum(t *testing.T) {
	c, l := open(t), &laggingReplica{}
	shard := func(n int) leaseclient.Shard { return leaseclient.Shard{Number: n, Of: 4} }
	require.NoError(t, c.Reserve(t.Context(), shard(0), raise))
	_, listing := c.do(http.MethodGet, "/_all_docs?include_docs=true", nil)
	l.old, l.misses = map[string][]byte{"/_all_docs": listing}, 1
	require.NoError(t, c.Reserve(t.Context(), shard(0), raise))
	require.NoError(t, c.Reserve(t.Context(), shard(3), raise))
	code, _ := c.do(http.MethodPost, "/_bulk_docs", []byte(`{"docs":[{"_id":"ns~reserved:1-of-4","_deleted":true}]}`))
	require.Equal(t, http.StatusCreated, code)

	ceilings, err := l.cluster(c).Ceilings(t.Context())

	require.NoError(t, err)
	assert.Equal(t, map[leaseclient.Shard]uint64{shard(0): 20, shard(3): 10}, ceilings)
}
