package couch

import (
	"slices"
	"strings"
	"testing"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

func TestReadCacheSavesTheReadOfAnUpdate(t *testing.T) {
	t.Parallel()
	s, c := setupRecording(t)
	rev := s.must(s.via("PUT", "/doc", `{"n":1}`), 201).member("rev")
	asked := func(f func()) []string {
		t.Helper()
		c.mu.Lock()
		before := len(c.requests)
		c.mu.Unlock()
		f()
		c.mu.Lock()
		defer c.mu.Unlock()
		// The shards are asked for by time, not for each write.
		return slices.DeleteFunc(slices.Clone(c.requests[before:]), func(r string) bool { return strings.HasSuffix(r, "/_shards") })
	}
	s.must(s.via("GET", "/doc", ""), 200)
	if got := asked(func() { rev = s.must(s.via("PUT", "/doc", `{"n":2,"_rev":"`+rev+`"}`), 201).member("rev") }); len(got) != 1 {
		t.Errorf("asked %q", got)
	}
	// What one user has read does not count for another one.
	s.must(s.via("GET", "/doc", ""), 200)
	if got := asked(func() { s.via("PUT", "/doc", `{"n":3,"_rev":"`+rev+`"}`, "Cookie", "AuthSession=other") }); len(got) < 2 || !strings.HasPrefix(got[0], "GET ") {
		t.Errorf("asked %q", got)
	}
	s.requireCommitsEnded()
}

func TestReadCacheIsCheckedAgainstTheLease(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	rev := s.must(s.via("PUT", "/doc", `{"n":1}`), 201).member("rev")
	s.must(s.via("GET", "/doc", ""), 200)
	// The remembered stamp is enough to refuse an earlier lease and the lease of another lock.
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 4)}
	s.refused(s.via("PUT", "/doc", `{"n":2,"_rev":"`+rev+`"}`), leaseclient.CodeLost)
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("y", 9)}
	s.refused(s.via("PUT", "/doc", `{"n":2,"_rev":"`+rev+`"}`), leaseclient.CodeLockMismatch)
	// A document that has changed since is a conflict, although the sidecar has not read it again.
	s.leases.Refs = []leaseclient.Ref{fencetest.Ref("x", 5)}
	s.must(s.do("PUT", s.direct+"/"+s.db+"/doc", `{"n":9,"_rev":"`+rev+`"}`, nil), 201)
	s.must(s.via("PUT", "/doc", `{"n":2,"_rev":"`+rev+`"}`), 409)
	if !strings.Contains(s.stored("/doc").body, `"n":9`) {
		t.Error("a change was written over")
	}
	s.requireCommitsEnded()
}
