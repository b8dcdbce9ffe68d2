package valkeystore

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// starIntelFixture is a store that shares its locks with StarIntel.
type starIntelFixture struct {
	*fixture
	// alone is a store of the same namespace that does not know StarIntel's keys: that of a
	// sidecar without the setting.
	alone *fixture
	star  leasetest.StarIntel
}

// newStarIntelFixture makes a namespace of both.
func newStarIntelFixture(t testing.TB, mod ...func(*Options)) *starIntelFixture {
	t.Helper()
	alone := newFixture(t, mod...)
	o := alone.opts
	star := leasetest.StarIntel{Client: alone.admin, Prefix: leasetest.StarIntelPrefix}
	o.URL, o.StarIntelPrefix = star.User(t, "../../deploy/valkey/users-starintel.acl", alone.opts.URL), star.Prefix
	s, err := Open(o)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return &starIntelFixture{
		fixture: &fixture{Store: s, admin: alone.admin, ns: alone.ns}, alone: alone, star: star,
	}
}

// granted has StarIntel grant a lease.
func (s *starIntelFixture) granted(t testing.TB, id leaseclient.Identity, ttl time.Duration) *leasetest.StarIntelLease {
	t.Helper()
	l, err := s.star.Acquire(t.Context(), id, "prn_star", ttl)
	require.NoError(t, err, "StarIntel acquires")
	return l
}

// starIntelRecord reads StarIntel's record.
func (s *starIntelFixture) starIntelRecord(t testing.TB, id leaseclient.Identity) *leasetest.StarIntelLease {
	t.Helper()
	l, err := s.star.Lease(t.Context(), id)
	require.NoError(t, err)
	return l
}

// end has StarIntel end a lease.
func (s *starIntelFixture) end(t testing.TB, l *leasetest.StarIntelLease) {
	t.Helper()
	if gone, err := s.star.End(t.Context(), l); err != nil || !gone {
		t.Fatalf("StarIntel ends the lease: %v %v", gone, err)
	}
}

// TestLockIsMutuallyExclusiveWithStarIntel: whoever has the lock, the other side meets a conflict, and
// tokens rise over both counters.
func TestLockIsMutuallyExclusiveWithStarIntel(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t), testIdentity(uniqueKey())

	l := s.acquire(t, id, "one").Lease
	f := s.starIntelRecord(t, id)
	if f == nil || f.LeaseID != l.LeaseID || f.Token != int64(l.Token) || *f.Identity != id || f.PrincipalID != l.PrincipalID || f.InstanceID != l.InstanceID ||
		f.ExpiresAt != int64(l.ExpiresAt) || f.TTLMillis != l.TTLMillis || f.RequestID != l.RequestID || string(f.Metadata) != `{"n":1.5,"note":"é <x>"}` {
		t.Fatalf("StarIntel reads %+v of %+v", f, l)
	}
	if _, err := s.star.Acquire(t.Context(), id, "prn_star", time.Minute); !errors.Is(err, leasetest.ErrHeld) {
		t.Fatalf("StarIntel acquires a held lock: %v", err)
	}
	r, err := s.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	if f = s.starIntelRecord(t, id); f.ExpiresAt != int64(r.Lease.ExpiresAt) || f.RenewedAt != int64(r.Lease.RenewedAt) {
		t.Fatalf("StarIntel reads %+v after the renewal %+v", f, r.Lease)
	}
	s.release(t, l)
	if f = s.starIntelRecord(t, id); f != nil {
		t.Fatalf("StarIntel reads %+v after the release", f)
	}

	theirs := s.granted(t, id, time.Minute)
	if theirs.Token != int64(l.Token)+1 {
		t.Fatalf("StarIntel grants token %d after %d", theirs.Token, l.Token)
	}
	_, err = s.Acquire(t.Context(), acquireRequest(id, "two"))
	wantCode(t, err, leaseclient.CodeConflict)
	if got := s.starIntelRecord(t, id); got == nil || got.LeaseID != theirs.LeaseID || s.counter(t, id) != l.Token {
		t.Fatalf("a conflict has changed something: %+v, counter %d", got, s.counter(t, id))
	}
	s.end(t, theirs)
	if again := s.acquire(t, id, "two").Lease; again.Token != uint64(theirs.Token)+1 {
		t.Fatalf("token %d after StarIntel's %d", again.Token, theirs.Token)
	}
}

// uniqueKey names a target of one test: StarIntel's keys are outside the namespaces.
func uniqueKey() string { return strings.ReplaceAll(leaseclient.NewID("target"), "_", "-") }

// TestLeaseEndedAtStarIntelIsLostHere: a lease of this store that StarIntel has revoked, or whose
// record there was replaced, is refused at the next write and at the next renewal, and whoever
// watches hears of it with the first of them.
func TestLeaseEndedAtStarIntelIsLostHere(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	notices := watch(t, s.Store)
	for name, then := range map[string]func(l leaseclient.Lease) error{
		"a write": func(l leaseclient.Lease) error {
			_, err := s.Begin(t.Context(), beginRequest(l, commit("late")))
			return err
		},
		"a renewal": func(l leaseclient.Lease) error {
			_, err := s.Renew(t.Context(), renewRequest(l))
			return err
		},
		"a release": func(l leaseclient.Lease) error {
			_, err := s.Release(t.Context(), releaseRequest(l))
			return err
		},
	} {
		for _, replaced := range []bool{false, true} {
			id := testIdentity(uniqueKey())
			l := s.acquire(t, id, "one").Lease
			s.begin(t, l, "before")
			s.end(t, s.starIntelRecord(t, id))
			var next *leasetest.StarIntelLease
			if replaced {
				next = s.granted(t, id, time.Minute)
			}
			wantCode(t, then(l), leaseclient.CodeLost)
			if got := s.ended(t, l); got != leaseclient.StateRevoked {
				t.Errorf("%s, replaced %v: the lease is %s", name, replaced, got)
			}
			if n := s.receivedNotices(t, notices); len(n) != 1 || n[0].LeaseID != l.LeaseID || n[0].State != leaseclient.StateRevoked || !n[0].Forced {
				t.Errorf("%s, replaced %v: notices %+v", name, replaced, n)
			}
			if got := s.logged(t, id); len(got) != 1 {
				t.Errorf("%s: the log holds %v", name, got)
			}
			if got := s.starIntelRecord(t, id); replaced && (got == nil || got.LeaseID != next.LeaseID) || !replaced && got != nil {
				t.Errorf("%s, replaced %v: StarIntel has %+v", name, replaced, got)
			}
			h, err := s.History(t.Context(), leaseclient.HistoryRequest{Identity: id, Deadline: soon()})
			if err != nil || len(h.Entries) != 1 || h.Entries[0].EndedBy != "starintel" || h.Entries[0].Reason == "" {
				t.Errorf("%s: history %+v, %v", name, h, err)
			}
		}
	}
}

// TestEndingALeaseAlsoEndsItAtStarIntel: whatever ends a lease of this store, StarIntel can grant the lock at
// once, and what StarIntel has granted meanwhile stays.
func TestEndingALeaseAlsoEndsItAtStarIntel(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	for name, end := range map[string]func(l leaseclient.Lease){
		"released": func(l leaseclient.Lease) { s.release(t, l) },
		"released by force": func(l leaseclient.Lease) {
			_, err := s.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateReleased))
			require.NoError(t, err)
		},
		"revoked": func(l leaseclient.Lease) {
			_, err := s.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateRevoked))
			require.NoError(t, err)
		},
		"expired, and its end seen": func(l leaseclient.Lease) {
			s.expire(t, l)
			_, err := s.Inspect(t.Context(), leaseclient.InspectRequest{Identity: l.Identity, Deadline: soon()})
			require.NoError(t, err)
		},
		"recovered": func(l leaseclient.Lease) {
			r, err := s.StartRecovery(t.Context(), 4, 0)
			require.NoError(t, err)
			_, err = r.Raise(t.Context(), l.LockKey, l.Identity, l.Token+5)
			require.NoError(t, err)
			require.NoError(t, r.Finish(t.Context(), 0))
			if n, err := s.star.Counter(t.Context(), l.Identity); err != nil || n != int64(l.Token)+5 {
				t.Errorf("StarIntel's counter is %d after the recovery: %v", n, err)
			}
		},
	} {
		id := testIdentity(uniqueKey())
		l := s.acquire(t, id, "one").Lease
		end(l)
		if f := s.starIntelRecord(t, id); f != nil {
			t.Errorf("%s: StarIntel has %+v", name, f)
		}
		if s.exists(t, s.key(t, "joint", id)) {
			t.Errorf("%s: something is left of it", name)
		}
		next := s.granted(t, id, time.Minute)
		_, err := s.Release(t.Context(), releaseRequest(l))
		wantCode(t, err, leaseclient.CodeLost)
		if f := s.starIntelRecord(t, id); f == nil || f.LeaseID != next.LeaseID {
			t.Errorf("%s: a late release has reached StarIntel's lease: %+v", name, f)
		}
	}
}

// TestLeaseExpiresInBothServices: a holder that is gone keeps nobody out for longer than its TTL.
func TestLeaseExpiresInBothServices(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	mine, theirs := testIdentity(uniqueKey()), testIdentity(uniqueKey())
	r := acquireRequest(mine, "one")
	r.TTL = 1100 * time.Millisecond
	_, err := s.Acquire(t.Context(), r)
	require.NoError(t, err)
	s.granted(t, theirs, 1100*time.Millisecond)
	leasetest.Eventually(t, "StarIntel gets the lock", func() error {
		_, err := s.star.Acquire(t.Context(), mine, "prn_star", time.Minute)
		return err
	})
	leasetest.Eventually(t, "this store gets the lock", func() error {
		_, err := s.Acquire(t.Context(), acquireRequest(theirs, "one"))
		return err
	})
	_, err = s.Acquire(t.Context(), acquireRequest(mine, "one"))
	wantCode(t, err, leaseclient.CodeConflict)
}

// TestShippedUserForStarIntelMayDoEverythingNeeded, and with StarIntel's keys nothing else.
func TestShippedUserForStarIntelMayDoEverythingNeeded(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	everyOperation(t, s.Store, testIdentity(uniqueKey()), 4)
	id := testIdentity(uniqueKey())
	s.granted(t, id, time.Minute)
	client, err := s.connect(t.Context())
	require.NoError(t, err)
	lease, fence := s.star.Keys(id)
	other := strings.TrimSuffix(fence, "fence") + "commit"
	for _, cmd := range [][]string{{"GET", other}, {"SET", other, "x"}, {"DEL", other}, {"EXPIRE", fence, "1"}, {"INCR", fence}, {"GET", "{fencerider:s0}:marker"}, {"HGETALL", lease}, {"KEYS", "*"}} {
		err := client.Do(t.Context(), client.B().Arbitrary(cmd...).Build()).Error()
		assert.True(t, denied(err), "denied(err) is false: %v: %v", cmd, err)
	}
}
