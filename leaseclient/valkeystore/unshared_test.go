package valkeystore

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func unsharedIdentity(target string) leaseclient.Identity {
	id := testIdentity(target)
	id.TargetNamespace = unsharedNamespace
	return id
}

func TestUnsharedLocksAreReclaimedAndLeaveNothingAtStarIntel(t *testing.T) {
	t.Parallel()
	const idleLocks, documents = 16, 200
	s := newShared(t, withRegistry(t), func(o *Options) { o.MaxIdleLocks = idleLocks })
	job := func(id leaseclient.Identity) leaseclient.Lease {
		l := s.acquireBrief(t, id).Lease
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

	target, first := job(testIdentity(ownTarget())), job(unsharedIdentity(ownTarget()))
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
	s := newShared(t)
	theirs := s.granted(t, unsharedIdentity(ownTarget()), time.Minute)

	_, err := s.Adopt(t.Context(), envelope(theirs))

	assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err))
	assert.ErrorContains(t, err, "not shared with StarIntel")
}
