package valkeystore

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// acquirePerJob expects the grant of a brief lease.
func (f *fixture) acquirePerJob(t *testing.T, id leaseclient.Identity) *leaseclient.Acquired {
	t.Helper()
	r := acquireRequest(id, "one")
	r.Brief = true
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	return a
}

// releasePerJob releases a brief lease unless commits are open, and expects an error or none.
func (f *fixture) releasePerJob(t *testing.T, l leaseclient.Lease, want error, outcomes ...leaseclient.Ending) {
	t.Helper()
	r := releaseRequest(l)
	r.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID, IfIdle: true, Endings: outcomes}
	if _, err := f.Release(t.Context(), r); !errors.Is(err, want) {
		t.Fatalf("release: %v, want %v", err, want)
	}
}

// beginWithOutcomes begins one commit, takes endings along, and returns the commit's own ending.
func (f *fixture) beginWithOutcomes(t *testing.T, l leaseclient.Lease, id string, outcomes ...leaseclient.Ending) leaseclient.Ending {
	t.Helper()
	r := beginRequest(l, commit(id))
	r.Endings = outcomes
	b, err := f.Begin(t.Context(), r)
	require.NoError(t, err)
	require.Equal(t, len(outcomes) > 0, b.Ended, "%+v", b)
	return leaseclient.Ending{ID: r.Commits[0].ID, Outcome: leaseclient.OutcomeConfirmed, Attempt: r.Attempt, Receipt: b.Commits[0].Receipt, Forget: true}
}

// longLivedKeys returns the keys that outlive what is kept of a brief lease, without the markers.
func (f *fixture) longLivedKeys(t *testing.T) []string {
	t.Helper()
	keys, err := f.raw(t, "KEYS", "{"+f.ns+":*}:*:*").AsStrSlice()
	require.NoError(t, err)
	slices.Sort(keys)
	return slices.DeleteFunc(keys, func(key string) bool {
		left, _ := f.raw(t, "PTTL", key).AsInt64()
		return left != -1 && left <= perJobRetention.Milliseconds()
	})
}

func TestPerJobReleaseNeedsAllOutcomesAndLeavesCounterAndHistory(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquirePerJob(t, id).Lease
	last := f.beginWithOutcomes(t, l, "2", f.beginWithOutcomes(t, l, "1"))
	forged := last
	forged.Receipt += "x"
	f.releasePerJob(t, l, leaseclient.ErrNotIdle)
	f.releasePerJob(t, l, leaseclient.ErrNotIdle, forged)

	claim := f.key(t, "claim", id)
	f.raw(t, "HSET", claim, "claimer", "settler", "until", "9000000000000")
	f.raw(t, "EXPIRE", claim, "600")
	f.releasePerJob(t, l, leaseclient.ErrNotIdle, last)
	f.raw(t, "DEL", claim)

	f.releasePerJob(t, l, nil, last)
	if got, want := f.longLivedKeys(t), []string{f.key(t, "brief", id), f.key(t, "fence", id)}; !slices.Equal(got, want) {
		t.Errorf("the store keeps %v", got)
	}
	if n := f.hash(t, f.key(t, "fence", id))["log_bytes"]; n != "0" || f.exists(t, f.shardKey(t, "unsettled", id)) {
		t.Errorf("the log has %s bytes, or is listed as unsettled", n)
	}
	// A copy of the acquisition arrives late.
	again := acquireRequest(id, "one")
	again.RequestID = l.RequestID
	if a, err := f.Acquire(t.Context(), again); assert.NoError(t, err) {
		assert.Equal(t, leaseclient.StateReleased, a.Current, "%+v", a)
	}
}

func TestPerJobReleaseKeepsResultsOfRepeatableRequests(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquirePerJob(t, id).Lease
	_, err := f.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	f.releasePerJob(t, l, nil)
	if !slices.Contains(f.longLivedKeys(t), f.shardKey(t, "lid:"+l.LeaseID, id)) {
		t.Error("the result of the renewal outlives its evidence")
	}
}

func TestAcquireSaysWhetherCommitsAreLeft(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	first := f.acquirePerJob(t, id)
	f.begin(t, first.Lease, "1")
	f.release(t, first.Lease)
	if second := f.acquirePerJob(t, id); !first.Settled || second.Settled {
		t.Errorf("settled: %v at first, %v behind an open commit", first.Settled, second.Settled)
	}
}

func TestHistoryListsRecentPerJobLeasesInFull(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	var want, got []leaseclient.Lease
	for i := range 27 {
		l := f.acquirePerJob(t, id).Lease
		if i%9 == 0 {
			f.release(t, l)
		} else {
			f.releasePerJob(t, l, nil)
		}
		// Of 24 brief leases the first four go.
		if l.State = leaseclient.StateReleased; i == 0 || i > 4 {
			want = slices.Insert(want, 0, l)
		}
	}
	for r := (leaseclient.HistoryRequest{Identity: id, Limit: 4}); got == nil || r.Cursor != ""; {
		r.Deadline = soon()
		page, err := f.History(t.Context(), r)
		require.NoError(t, err)
		require.NotEmpty(t, page.Entries, "%v", page)
		for _, e := range page.Entries {
			if got = append(got, e.Lease); e.EndedBy != e.Lease.PrincipalID {
				t.Errorf("ended by %q", e.EndedBy)
			}
		}
		r.Cursor = page.Next
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
}

func TestInspectForgetsAnExpiredLeaseAfterAPerJobLease(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	f.expire(t, f.acquirePerJob(t, id).Lease)
	f.releasePerJob(t, f.acquirePerJob(t, id).Lease, nil)
	_, err := f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	wantCode(t, err, leaseclient.CodeNotFound)
}

func TestPerJobHistoryThatContradictsTheCounterStopsGrants(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for name, damage := range map[string][]string{
		"no-counter": {"DEL", "fence"}, "lower-counter": {"HSET", "fence", "token", "1"},
		"half-a-row": {"LSET", "brief", "0", "2 17"}, "no-list": {"SET", "brief", "x"}, "no-expiry": {"PERSIST", "brief"},
	} {
		id := testIdentity(name)
		for range 2 {
			f.releasePerJob(t, f.acquirePerJob(t, id).Lease, nil)
		}
		damage[1] = f.key(t, damage[1], id)
		f.raw(t, damage...)
		_, err := f.Acquire(t.Context(), acquireRequest(id, "two"))
		assert.ErrorIs(t, err, ErrCorrupt, name)
	}
}

func TestPerJobLeaseCommitsOnlyWhenItIsRegistered(t *testing.T) {
	t.Parallel()
	for name, refusal := range map[string]error{"agrees": nil, "is down": errors.New("down"), "objects": &leaseclient.RegistryError{}} {
		registry, id, asked := &fixedRegistry{}, testIdentity("a"), 0
		registry.meanwhile = func() { registry.err, asked = refusal, asked+1 }
		f := newFixture(t, func(o *Options) { o.Registry = registry })
		_, err := f.Begin(t.Context(), beginRequest(f.acquirePerJob(t, id).Lease, commit("1")))
		accepted, closed := len(f.logged(t, id)) > 0, f.Ready(t.Context()) != nil
		if accepted != (refusal == nil) || accepted && asked != 1 || closed != (name == "objects") {
			t.Errorf("the registry %s: asked %d times, accepted %v, %v", name, asked, accepted, err)
		}
	}
}

func TestLeaseIsFoundByItsIDWhileTheHistoryHasIt(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	var leases []leaseclient.Lease
	for i := range 22 {
		l := f.acquirePerJob(t, id).Lease
		if i == 0 {
			f.release(t, l)
		} else {
			f.releasePerJob(t, l, nil)
		}
		f.raw(t, "DEL", f.shardKey(t, "lid:"+l.LeaseID, id)) // as when its time is over
		l.State = leaseclient.StateReleased
		leases = append(leases, l)
	}
	f.acquirePerJob(t, id)
	inspect := func(leaseID string) (*leaseclient.Inspected, error) {
		return f.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: leaseID, Deadline: soon()})
	}
	// The history keeps 20 of the 21 brief leases.
	const dropped = 1
	for _, l := range slices.Delete(slices.Clone(leases), dropped, dropped+1) {
		if in, err := inspect(l.LeaseID); err != nil || !reflect.DeepEqual(in.Lease, l) {
			t.Errorf("the lease with token %d is inspected as %+v: %v", l.Token, in, err)
		}
	}
	for name, leaseID := range map[string]string{
		"a lease that has left the history": leases[dropped].LeaseID,
		"a lock that was never held":        newLeaseID(0, testIdentity("b").LockKey()),
		"an id that names no lock":          "lease_000_gurkuuqa3espzpqgqykm2xg7kr",
	} {
		if _, err := inspect(leaseID); leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
			t.Errorf("the inspection of %s ends with %v", name, err)
		}
	}
}
