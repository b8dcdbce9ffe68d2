package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestGrantNamesItsPredecessor(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	for _, end := range []struct {
		how   string
		named bool
		do    func(l leaseclient.Lease)
	}{
		{"brief", true, func(l leaseclient.Lease) { f.releasePerJob(t, l, nil) }},
		{"released", true, func(l leaseclient.Lease) { f.release(t, l) }},
		{"expired", true, func(l leaseclient.Lease) { f.expire(t, l) }},
		{"reclaimed unseen", false, func(leaseclient.Lease) { f.raw(t, "DEL", f.key(t, "lease", id)) }},
	} {
		before, want := f.acquirePerJob(t, id).Lease, ""
		if end.do(before); end.named {
			want = before.LeaseID
		}
		r := acquireRequest(id, "two")
		var l leaseclient.Lease
		for _, replayed := range []bool{false, true} {
			a, err := f.Acquire(t.Context(), r)
			if err != nil || a.Replayed != replayed || a.Predecessor != want {
				t.Fatalf("%s: %+v %v, want the predecessor %q", end.how, a, err, want)
			}
			l = a.Lease
		}
		a, err := f.Adopt(t.Context(), leaseclient.AdoptRequest{
			LockKey: l.LockKey, LeaseID: l.LeaseID, Token: l.Token, ExpiresAt: l.ExpiresAt, ExecutionID: l.ExecutionID, TraceID: l.TraceID, Deadline: soon(),
		})
		if err != nil || a.Predecessor != want {
			t.Errorf("%s: adopted %+v %v, want the predecessor %q", end.how, a, err, want)
		}
		f.release(t, l)
	}
}

func TestLeaseOfStarIntelHasNoPredecessorBehindOneThatWasNotAdopted(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t), testIdentity(uniqueKey())
	adopts := func(want string) string {
		t.Helper()
		theirs := s.granted(t, id, 20*time.Second)
		for range 2 {
			if a, err := s.Adopt(t.Context(), envelope(theirs)); err != nil || a.Predecessor != want {
				t.Fatalf("%+v %v, want the predecessor %q", a, err, want)
			}
		}
		s.end(t, theirs)
		return theirs.LeaseID
	}
	adopts(adopts(""))
	s.end(t, s.granted(t, id, 20*time.Second))
	adopts("")
}

// TestPredecessorAcrossARestart decides whether a stale attempt may be repeated at once, or must wait as if
// somebody else had had its target.
func TestPredecessorAcrossARestart(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	inHand, twice := r.acquirePerJob(t, testIdentity("in-hand")).Lease, r.acquirePerJob(t, testIdentity("twice")).Lease
	r.runOneJob(t, "done")
	api := r.acquire(t, testIdentity("api"), "one").Lease
	r.release(t, api)
	restore := r.backup(t)
	r.releasePerJob(t, twice, nil)
	r.runOneJob(t, "twice")
	r.runOneJob(t, "done")
	restore()
	restart()
	for _, l := range []leaseclient.Lease{inHand, twice} {
		request := releaseRequest(l)
		request.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID}
		_, err := r.Release(t.Context(), request)
		require.NoError(t, err)
	}
	for target, want := range map[string]string{"in-hand": inHand.LeaseID, "twice": "", "done": ""} {
		assert.Equal(t, want, r.acquirePerJob(t, testIdentity(target)).Predecessor, "the predecessor of %s", target)
	}
	assert.Equal(t, api.LeaseID, r.acquire(t, api.Identity, "one").Predecessor, "the predecessor that the registry confirms")
}
