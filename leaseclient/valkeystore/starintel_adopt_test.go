package valkeystore

import (
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// envelope is what StarIntel's dispatch says of a lease.
func envelope(l *leasetest.StarIntelLease) leaseclient.AdoptRequest {
	return leaseclient.AdoptRequest{Identity: *l.Identity, LeaseID: l.LeaseID, Token: uint64(l.Token), Deadline: soon()}
}

// adopt expects success.
func (s *starIntelFixture) adopt(t testing.TB, l *leasetest.StarIntelLease) leaseclient.Lease {
	t.Helper()
	a, err := s.Adopt(t.Context(), envelope(l))
	require.NoError(t, err, "adopt")
	if !a.Renewable || a.Lease.LeaseID != l.LeaseID || a.Lease.Token != uint64(l.Token) {
		t.Fatalf("adopted %+v of %+v", a, l)
	}
	return a.Lease
}

// TestLeaseOfStarIntelIsAdopted: it keeps its id, its owner and its token, its writes are
// accepted, and renewal and release are seen by both.
func TestLeaseOfStarIntelIsAdopted(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	s.release(t, s.acquire(t, id, "before").Lease)
	theirs := s.granted(t, id, 20*time.Second)
	if in, err := s.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()}); err != nil || in.Lease.LeaseID != theirs.LeaseID || in.Lease.PrincipalID != "prn_star" {
		t.Fatalf("who has the lock: %+v %v", in, err)
	}
	l := s.adopt(t, theirs)
	if l.PrincipalID != "prn_star" || l.InstanceID != theirs.InstanceID || l.ExecutionID != theirs.ExecutionID || l.ExpiresAt != leaseclient.StoreTime(theirs.ExpiresAt) {
		t.Fatalf("adopted %+v", l)
	}
	s.begin(t, l, "one")
	// The adopter gets the lease again, by an envelope that names everything.
	full := leaseclient.AdoptRequest{
		LockKey: theirs.LockKey, LeaseID: theirs.LeaseID, Token: uint64(theirs.Token), ExpiresAt: leaseclient.StoreTime(theirs.ExpiresAt), ExecutionID: theirs.ExecutionID,
		TraceID: theirs.TraceID, Deadline: soon(),
	}
	if a, err := s.Adopt(t.Context(), full); err != nil || !a.Renewable || a.Lease.LeaseID != l.LeaseID {
		t.Fatalf("adopted by a lock key: %+v %v", a, err)
	}
	_, err := s.Acquire(t.Context(), acquireRequest(id, "two"))
	wantCode(t, err, leaseclient.CodeConflict)

	r, err := s.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	if f := s.starIntelRecord(t, id); f == nil || f.LeaseID != l.LeaseID || f.Token != theirs.Token || f.ExpiresAt != int64(r.Lease.ExpiresAt) || f.JobID != theirs.JobID {
		t.Fatalf("StarIntel has %+v after the renewal %+v", f, r.Lease)
	}
	// StarIntel's renewal does not show that the adopter lives.
	renewed, err := s.star.Renew(t.Context(), s.starIntelRecord(t, id), 20*time.Second)
	require.NoError(t, err)
	in, err := s.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: l.LeaseID, Deadline: soon()})
	if err != nil || in.Lease.State != leaseclient.StateActive || in.Lease.ExpiresAt != r.Lease.ExpiresAt {
		t.Fatalf("after StarIntel's renewal %+v: %+v %v", renewed, in, err)
	}
	everyReader(t, s, l)
	s.release(t, l)
	if f := s.starIntelRecord(t, id); f != nil {
		t.Fatalf("StarIntel has %+v after the release", f)
	}
	if got := s.ended(t, l); got != leaseclient.StateReleased {
		t.Errorf("the lease is %s", got)
	}
	if next := s.acquire(t, id, "two").Lease; next.Token != l.Token+1 {
		t.Errorf("token %d after %d", next.Token, l.Token)
	}
}

// everyReader looks a lease up in the listings.
func everyReader(t *testing.T, s *starIntelFixture, l leaseclient.Lease) {
	t.Helper()
	leases, _ := s.collect(t, leaseclient.ListRequest{By: leaseclient.ListByTarget, TenantID: l.TenantID, ProgramID: l.ProgramID, TargetNamespace: l.TargetNamespace, TargetID: l.TargetID})
	if len(leases) != 1 || leases[0].LeaseID != l.LeaseID {
		t.Errorf("listed %+v", leases)
	}
}

// TestAdoptedLeaseEndsWithStarIntels: its writes are refused when StarIntel has ended it. It runs
// out here without a trace there, and does not come back.
func TestAdoptedLeaseEndsWithStarIntels(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	id := testIdentity(uniqueKey())
	theirs := s.granted(t, id, time.Minute)
	l := s.adopt(t, theirs)
	s.end(t, theirs)
	_, err := s.Begin(t.Context(), beginRequest(l, commit("late")))
	wantCode(t, err, leaseclient.CodeLost)
	if got := s.ended(t, l); got != leaseclient.StateReleased {
		t.Errorf("the lease is %s", got)
	}
	_, err = s.Adopt(t.Context(), envelope(theirs))
	wantCode(t, err, leaseclient.CodeLost)

	// A recovery ends it here. StarIntel did not ask for that: its own lease stands.
	id = testIdentity(uniqueKey())
	theirs = s.granted(t, id, time.Minute)
	l = s.adopt(t, theirs)
	r, err := s.StartRecovery(t.Context(), 4, 0)
	require.NoError(t, err)
	require.NoError(t, r.Finish(t.Context(), 0))
	_, err = s.Begin(t.Context(), beginRequest(l, commit("void")))
	wantCode(t, err, leaseclient.CodeLost)
	if f := s.starIntelRecord(t, id); f == nil || f.LeaseID != theirs.LeaseID {
		t.Errorf("the recovery has ended StarIntel's lease: %+v", f)
	}
	_, err = s.Adopt(t.Context(), envelope(theirs))
	wantDetail(t, err, "it has ended here")
	_, err = s.Acquire(t.Context(), acquireRequest(id, "one"))
	wantCode(t, err, leaseclient.CodeConflict)
}

// wantDetail expects a lost lease with a reason for the caller.
func wantDetail(t *testing.T, err error, detail string) {
	t.Helper()
	wantCode(t, err, leaseclient.CodeLost)
	if e := leaseclient.AsError(err); !strings.Contains(e.Public(), detail) {
		t.Errorf("the caller reads %q, want %q", e.Public(), detail)
	}
}

// TestOnlyTheCurrentLeaseOfStarIntelIsAdopted: every part of the envelope counts, and no token is
// used that is not above all others.
func TestOnlyTheCurrentLeaseOfStarIntelIsAdopted(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	id := testIdentity(uniqueKey())
	theirs := s.granted(t, id, time.Minute)
	for name, change := range map[string]func(r *leaseclient.AdoptRequest){
		"another lease":     func(r *leaseclient.AdoptRequest) { r.LeaseID = "01K" + strings.Repeat("A", 23) },
		"another token":     func(r *leaseclient.AdoptRequest) { r.Token++ },
		"another execution": func(r *leaseclient.AdoptRequest) { r.ExecutionID = "execution_2" },
		"another trace":     func(r *leaseclient.AdoptRequest) { r.TraceID = "trace_2" },
		"a later end":       func(r *leaseclient.AdoptRequest) { r.ExpiresAt = leaseclient.StoreTime(theirs.ExpiresAt) + 1 },
		"another target":    func(r *leaseclient.AdoptRequest) { r.Identity = testIdentity(uniqueKey()) },
	} {
		r := envelope(theirs)
		change(&r)
		_, err := s.Adopt(t.Context(), r)
		assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err), "%s: %v", name, err)
	}
	if s.exists(t, s.key(t, "fence", id)) {
		t.Error("a refused adoption has left something")
	}

	// Sidecars without the setting have raised this store's counter alone.
	id = testIdentity(uniqueKey())
	for range 5 {
		s.alone.release(t, s.alone.acquire(t, id, "old").Lease)
	}
	theirs = s.granted(t, id, time.Minute)
	_, err := s.Adopt(t.Context(), envelope(theirs))
	wantDetail(t, err, "fencing token is not above")
	s.end(t, theirs)
	theirs = s.granted(t, id, time.Minute)
	if l := s.adopt(t, theirs); l.Token != 6 {
		t.Errorf("token %d after 5", l.Token)
	}

	// A store without the setting knows nothing of it.
	_, err = s.alone.Adopt(t.Context(), envelope(s.granted(t, testIdentity(uniqueKey()), time.Minute)))
	wantCode(t, err, leaseclient.CodeLost)
}

// replacing is the acquisition of a job that came with a lease.
func replacing(l *leasetest.StarIntelLease) leaseclient.AcquireRequest {
	r := acquireRequest(*l.Identity, "successor")
	r.Replaces = leaseclient.StarIntelLease{LeaseID: l.LeaseID, Token: uint64(l.Token)}
	return r
}

func TestAdoptedLeaseHasOneAdopter(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	second, err := Open(s.opts)
	require.NoError(t, err)
	t.Cleanup(second.Close)
	theirs := s.granted(t, id, time.Hour)
	first := s.adopt(t, theirs)
	if stands := first.ExpiresAt.Sub(first.RenewedAt); stands > s.opts.Policy.DefaultTTL {
		t.Errorf("a dead adopter would keep the target for %v", stands)
	}
	_, err = second.Adopt(t.Context(), envelope(theirs))
	wantCode(t, err, leaseclient.CodeConflict)
	_, err = second.Acquire(t.Context(), replacing(theirs))
	wantCode(t, err, leaseclient.CodeConflict)

	s.expire(t, first)
	if _, err = second.Adopt(t.Context(), envelope(theirs)); !errors.Is(err, leaseclient.ErrUnadoptable) {
		t.Fatalf("a second adoption: %v", err)
	}
	for _, other := range []leaseclient.StarIntelLease{{}, {LeaseID: theirs.LeaseID, Token: 2}, {LeaseID: "other", Token: 1}} {
		r := replacing(theirs)
		r.Replaces = other
		_, err = second.Acquire(t.Context(), r)
		wantCode(t, err, leaseclient.CodeConflict)
	}
	next, err := second.Acquire(t.Context(), replacing(theirs))
	require.NoError(t, err)
	_, err = s.Begin(t.Context(), beginRequest(first, commit("late")))
	wantCode(t, err, leaseclient.CodeLost)
	_, err = s.Renew(t.Context(), renewRequest(first))
	wantCode(t, err, leaseclient.CodeLost)
	_, err = s.Release(t.Context(), releaseRequest(first))
	wantCode(t, err, leaseclient.CodeLost)
	if f := s.starIntelRecord(t, id); f == nil || f.LeaseID != next.Lease.LeaseID || f.Token != theirs.Token+1 {
		t.Errorf("StarIntel has %+v, the successor %+v", f, next.Lease)
	}
}

// rewrite stores a changed record of StarIntel.
func (s *starIntelFixture) rewrite(t *testing.T, l *leasetest.StarIntelLease) {
	t.Helper()
	b, err := json.Marshal(l)
	require.NoError(t, err)
	key, _ := s.star.Keys(*l.Identity)
	s.raw(t, "SET", key, string(b), "KEEPTTL")
}

func TestAdoptedLeaseKeepsTheTextsAndTimesOfStarIntel(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	theirs := s.granted(t, id, time.Hour)
	theirs.JobID, theirs.PrincipalID, theirs.RequestID = `scan "a" ../b`, "Jürgen M.", "#1"
	s.rewrite(t, theirs)
	l := s.adopt(t, theirs)
	s.begin(t, l, "one")
	_, err := s.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	if f := s.starIntelRecord(t, id); f.JobID != theirs.JobID || f.PrincipalID != theirs.PrincipalID || f.TTLMillis != theirs.TTLMillis || f.ExpiresAt != theirs.ExpiresAt {
		t.Errorf("the renewal has made %+v of %+v", f, theirs)
	}
}

func TestAdoptedLeaseExpiresAtStarIntelsMaxLifetime(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t), testIdentity(uniqueKey())
	theirs := s.granted(t, id, 20*time.Second)
	// The lease is a minute old, and a renewal for its TTL would pass its longest life.
	theirs.AcquiredAt -= 60_000
	theirs.TTLMillis, theirs.MaxLifetimeMillis = 25_000, theirs.ExpiresAt-theirs.AcquiredAt
	s.rewrite(t, theirs)
	r, err := s.Renew(t.Context(), renewRequest(s.adopt(t, theirs)))
	require.NoError(t, err)
	if f := s.starIntelRecord(t, id); int64(r.Lease.ExpiresAt) != theirs.ExpiresAt || f.ExpiresAt != theirs.ExpiresAt {
		t.Errorf("the lease ends at %d here and at %d there, want %d", r.Lease.ExpiresAt, f.ExpiresAt, theirs.ExpiresAt)
	}
}

func TestUnadoptableLeaseIsReplaced(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(s *starIntelFixture, l *leasetest.StarIntelLease){
		"token given out here": func(s *starIntelFixture, l *leasetest.StarIntelLease) {
			s.alone.release(t, s.alone.acquire(t, *l.Identity, "old").Lease)
		},
		"longer than its TTL": func(_ *starIntelFixture, l *leasetest.StarIntelLease) { l.TTLMillis = 1 },
		"no metadata":         func(_ *starIntelFixture, l *leasetest.StarIntelLease) { l.Metadata = nil },
		"older than a failover": func(s *starIntelFixture, l *leasetest.StarIntelLease) {
			s.raw(t, "HSET", s.shardKey(t, "marker", *l.Identity), "changed_at", strconv.FormatInt(l.AcquiredAt+1, 10))
			leasetest.Eventually(t, "the failover is past", func() bool { return time.Now().UnixMilli() > l.AcquiredAt+1 })
		},
	} {
		s := newStarIntelFixture(t)
		theirs := s.granted(t, testIdentity(uniqueKey()), time.Minute)
		change(s, theirs)
		s.rewrite(t, theirs)
		if _, err := s.Adopt(t.Context(), envelope(theirs)); !errors.Is(err, leaseclient.ErrUnadoptable) {
			t.Errorf("%s: adoption: %v", name, err)
		}
		if a, err := s.Acquire(t.Context(), replacing(theirs)); err != nil || a.Lease.Token != 2 || s.starIntelRecord(t, *theirs.Identity).LeaseID != a.Lease.LeaseID {
			t.Errorf("%s: replaced by %+v, %v", name, a, err)
		}
	}
}

func TestAdoptedLeaseOfAJobLeavesOnlyARow(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t, withRegistry(t)), testIdentity(uniqueKey())
	theirs := s.granted(t, id, time.Minute)
	l := s.adopt(t, theirs)
	request := releaseRequest(l)
	request.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID}
	for range 2 {
		_, err := s.Release(t.Context(), request)
		require.NoError(t, err)
	}
	result := requestName("release", digestText(l.LockKey), l.PrincipalID, request.RequestID)
	for _, key := range []string{s.shardKey(t, "lid:"+l.LeaseID, id), s.shardKey(t, "idem:"+result, id)} {
		left, err := s.raw(t, "PTTL", key).AsInt64()
		require.NoError(t, err)
		assert.True(t, left > 0 && left <= perJobRetention.Milliseconds(), "%s stays for %d ms", key, left)
		s.raw(t, "DEL", key)
	}
	assert.False(t, s.exists(t, s.key(t, "hist", id)), "a whole record in the history")
	page, err := s.History(t.Context(), leaseclient.HistoryRequest{Identity: id, Deadline: soon()})
	require.NoError(t, err)
	require.Len(t, page.Entries, 1)
	assert.Equal(t, l.LeaseID, page.Entries[0].Lease.LeaseID)
	_, err = s.Adopt(t.Context(), envelope(theirs))
	wantCode(t, err, leaseclient.CodeLost)
	assert.Equal(t, l.LeaseID, s.acquire(t, id, "two").Predecessor)
}
