package valkeystore

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func unsharedIdentity(key string) leaseclient.Identity {
	id := testIdentity(key)
	id.TargetNamespace = unsharedNamespace
	return id
}

func TestUnsharedLocksAreReclaimedAndLeaveNothingAtStarIntel(t *testing.T) {
	t.Parallel()
	const idleLocks, documents = 16, 200
	s := newStarIntelFixture(t, withRegistry(t), func(o *Options) { o.MaxIdleLocks = idleLocks })
	job := func(id leaseclient.Identity) leaseclient.Lease {
		l := s.acquirePerJob(t, id).Lease
		_, err := s.Renew(t.Context(), renewRequest(l))
		require.NoError(t, err)
		_, err = s.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: l.LeaseID, Deadline: soon()})
		require.NoError(t, err)
		request := releaseRequest(l)
		request.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID}
		_, err = s.Release(t.Context(), request)
		require.NoError(t, err)
		return l
	}
	counterThere := func(l leaseclient.Lease) int64 {
		n, err := s.star.Counter(t.Context(), l.Identity)
		require.NoError(t, err)
		return n
	}

	target, first := job(testIdentity(uniqueKey())), job(unsharedIdentity(uniqueKey()))
	for i := range documents {
		require.Zero(t, counterThere(job(unsharedIdentity(fmt.Sprint(first.Identity.TargetID, i)))))
	}

	counters, err := s.raw(t, "KEYS", "{"+s.ns+":s*}:fence:*").AsStrSlice()
	require.NoError(t, err)
	assert.LessOrEqual(t, len(counters), idleLocks+1, "the idle locks and the shared one")
	assert.Greater(t, job(first.Identity).Token, first.Token, "the token of a reclaimed lock")
	assert.EqualValues(t, target.Token, counterThere(target), "any other lock is shared")
}

func TestLeaseOfStarIntelForAnUnsharedLockIsNotAdopted(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	theirs := s.granted(t, unsharedIdentity(uniqueKey()), time.Minute)

	_, err := s.Adopt(t.Context(), envelope(theirs))

	assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err))
	assert.ErrorContains(t, err, "not shared with StarIntel")
}

// keepingTwoIdleLocks is for each of a fixture's four shards.
func keepingTwoIdleLocks(o *Options) { o.MaxIdleLocks = 2 * 4 }

// newInFirstShard returns a new identity of a target namespace.
func newInFirstShard(namespace string) leaseclient.Identity {
	for {
		id := testIdentity(uniqueKey())
		id.TargetNamespace = namespace
		if digest, _ := leaseclient.ParseLockKey(id.LockKey()); shardOf(digest, 4) == 0 {
			return id
		}
	}
}

// runJob acquires and releases a job's lease.
func (f *fixture) runJob(t *testing.T, id leaseclient.Identity) {
	t.Helper()
	f.releasePerJob(t, f.acquirePerJob(t, id).Lease, nil)
}

func TestFirstLeaseOfStarIntelIsAdoptedAfterUnsharedLocksWereReclaimed(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t, withRegistry(t), keepingTwoIdleLocks)
	for range 10 {
		s.runJob(t, newInFirstShard(unsharedNamespace))
	}
	first := s.granted(t, newInFirstShard("targets"), time.Minute)

	s.borrow(t, first)
	_, err := s.Adopt(t.Context(), envelope(first))

	assert.NoError(t, err)
}

func TestFirstLeaseOfStarIntelIsAdoptedAfterJobsWithoutThePrefix(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t, withRegistry(t), keepingTwoIdleLocks)
	s.alone.runJob(t, newInFirstShard("targets"))
	s.runDocumentJobs(t, 30)

	_, err := s.Adopt(t.Context(), borrowing(s.granted(t, newInFirstShard("targets"), time.Minute)))

	assert.NoError(t, err)
}

func TestUnreclaimedLocksAtMostDoubleTheIdleLimit(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t, withRegistry(t), keepingTwoIdleLocks)
	s.alone.opts.MaxIdleLocks *= 10
	for range 10 {
		s.alone.runJob(t, newInFirstShard("targets"))
	}

	s.runDocumentJobs(t, 30)

	counters, err := s.raw(t, "KEYS", "{"+s.ns+":s0}:fence:*").AsStrSlice()
	require.NoError(t, err)
	assert.NotEmpty(t, counters)
	assert.LessOrEqual(t, len(counters), 2*2)
}

// runDocumentJobs runs jobs of new unshared locks in the first shard, one after the other.
func (f *fixture) runDocumentJobs(t *testing.T, count int) {
	t.Helper()
	for range count {
		f.nextMillisecond(t)
		f.runJob(t, newInFirstShard(unsharedNamespace))
	}
}

func TestTokenOfAReclaimedLockIsNotAdoptedAgainWithUnsharedLocks(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t, withRegistry(t), keepingTwoIdleLocks)
	document, target := newInFirstShard(unsharedNamespace), newInFirstShard("targets")
	for range 3 {
		s.runJob(t, document) // the highest reclaimed token will be above the target's
	}
	for _, id := range []leaseclient.Identity{target, newInFirstShard("targets"), newInFirstShard("targets")} {
		s.nextMillisecond(t)
		s.alone.runJob(t, id)
	}
	s.runJob(t, newInFirstShard(unsharedNamespace))

	_, err := s.Adopt(t.Context(), borrowing(s.granted(t, target, time.Minute)))

	assert.ErrorContains(t, err, "its fencing token is not above")
}

// nextMillisecond waits for the store's clock, so that the list of idle locks is in the order of the jobs.
func (f *fixture) nextMillisecond(t *testing.T) {
	t.Helper()
	now := func() string {
		parts, err := f.raw(t, "TIME").AsIntSlice()
		require.NoError(t, err)
		return fmt.Sprint(parts[0], parts[1]/1000)
	}
	for first := now(); now() == first; {
		runtime.Gosched()
	}
}
