package valkeystore

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// borrowing is the request of a write that names a lease.
func borrowing(l *leasetest.StarIntelLease) leaseclient.AdoptRequest {
	r := envelope(l)
	r.Borrow = true
	return r
}

// borrow expects success.
func (s *starIntelFixture) borrow(t testing.TB, l *leasetest.StarIntelLease) leaseclient.Lease {
	t.Helper()
	a, err := s.Adopt(t.Context(), borrowing(l))
	require.NoError(t, err, "borrow")
	require.False(t, a.Renewable, "a borrower may renew")
	return a.Lease
}

// outliveTTL moves the times of this store's record back, as if one TTL had passed without a renewal here.
func (s *starIntelFixture) outliveTTL(t testing.TB, l leaseclient.Lease) {
	t.Helper()
	for _, field := range []string{"acquired_at", "renewed_at", "expires_at"} {
		s.raw(t, "HINCRBY", s.key(t, "lease", l.Identity), field, strconv.FormatInt(-l.TTLMillis, 10))
	}
}

func TestBorrowedLeaseStaysOpenToOneAdopter(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	second, err := Open(s.opts)
	require.NoError(t, err)
	t.Cleanup(second.Close)
	theirs := s.granted(t, id, time.Hour)

	l := s.borrow(t, theirs)
	assert.Equal(t, theirs, s.starIntelRecord(t, id), "StarIntel's record")

	_, err = second.Adopt(t.Context(), envelope(theirs))
	require.NoError(t, err, "the first adopter")
	s.begin(t, s.borrow(t, theirs), "beside")
	_, err = s.Adopt(t.Context(), envelope(theirs))
	wantCode(t, err, leaseclient.CodeConflict)

	_, err = second.Release(t.Context(), releaseRequest(l))
	require.NoError(t, err)
	_, err = s.Begin(t.Context(), beginRequest(l, commit("late")))
	wantCode(t, err, leaseclient.CodeLost)
	_, err = s.Adopt(t.Context(), borrowing(theirs))
	wantCode(t, err, leaseclient.CodeLost)
}

func TestBorrowedLeaseFollowsStarIntelUntilItIsAdopted(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	theirs := s.granted(t, id, time.Hour)
	l := s.borrow(t, theirs)

	s.outliveTTL(t, l)
	s.begin(t, l, "later")

	s.outliveTTL(t, s.adopt(t, theirs))
	_, err := s.Adopt(t.Context(), borrowing(theirs))
	wantCode(t, err, leaseclient.CodeLost)
	_, err = s.Acquire(t.Context(), replacing(theirs))
	assert.NoError(t, err, "the successor of a silent adopter")
}

func TestBorrowedLeaseLastsNoLongerThanStarIntels(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	theirs := s.granted(t, id, 25*time.Second)
	s.outliveTTL(t, s.borrow(t, theirs))
	theirs.ExpiresAt -= 5000
	s.rewrite(t, theirs)

	assert.EqualValues(t, theirs.ExpiresAt, s.borrow(t, theirs).ExpiresAt)
}
