package valkeystore

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestRacesWithStarIntel sends what two sides do to one lock at one time, in both orders. Each of
// them ends in one of the states that one after the other leads to.
func TestRacesWithStarIntel(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	t.Run("both acquire", func(t *testing.T) {
		id, seen := testIdentity(uniqueKey()), codes{}
		for i := range rounds {
			var a *leaseclient.Acquired
			var f *leasetest.StarIntelLease
			var mine, theirs error
			race(i,
				func() { a, mine = s.Acquire(t.Context(), acquireRequest(id, "one")) },
				func() { f, theirs = s.star.Acquire(t.Context(), id, "prn_star", time.Minute) },
			)
			seen[leaseclient.CodeOf(mine)]++
			switch {
			case mine == nil && errors.Is(theirs, leasetest.ErrHeld):
				s.release(t, a.Lease)
			case theirs == nil && leaseclient.CodeOf(mine) == leaseclient.CodeConflict:
				s.end(t, f)
			default:
				t.Fatalf("here %v, there %v", mine, theirs)
			}
		}
		seen.requireExactly(t, "", leaseclient.CodeConflict)
		if n, err := s.star.Counter(t.Context(), id); err != nil || n != rounds {
			t.Errorf("%d tokens for %d leases: %v", n, rounds, err)
		}
	})
	t.Run("released here, acquired there", func(t *testing.T) {
		seen := codes{}
		for i := range rounds {
			id := testIdentity(uniqueKey())
			l := s.acquire(t, id, "one").Lease
			var f *leasetest.StarIntelLease
			var theirs error
			race(i,
				func() { s.release(t, l) },
				func() { f, theirs = s.star.Acquire(t.Context(), id, "prn_star", time.Minute) },
			)
			if theirs == nil {
				seen["granted"]++
				if got := s.starIntelRecord(t, id); got == nil || got.LeaseID != f.LeaseID || f.Token != int64(l.Token)+1 {
					t.Fatalf("StarIntel has %+v of %+v", got, f)
				}
			} else if seen["held"]++; s.starIntelRecord(t, id) != nil {
				t.Fatalf("something is left there")
			}
		}
		seen.requireExactly(t, "granted", "held")
	})
	for name, then := range map[string]func(l leaseclient.Lease) error{
		"revoked there, renewed here": func(l leaseclient.Lease) error {
			_, err := s.Renew(t.Context(), renewRequest(l))
			return err
		},
		"revoked there, written here": func(l leaseclient.Lease) error {
			_, err := s.Begin(t.Context(), beginRequest(l, commit("x")))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			seen := codes{}
			for i := range rounds {
				id := testIdentity(uniqueKey())
				l := s.acquire(t, id, "one").Lease
				f := s.starIntelRecord(t, id)
				var err error
				race(i, func() { err = then(l) }, func() { s.end(t, f) })
				seen[leaseclient.CodeOf(err)]++
				if _, err := s.Begin(t.Context(), beginRequest(l, commit("after"))); leaseclient.CodeOf(err) != leaseclient.CodeLost || s.starIntelRecord(t, id) != nil {
					t.Fatalf("a write after both: %v", err)
				}
			}
			seen.requireExactly(t, "", leaseclient.CodeLost)
		})
	}
	t.Run("ended there, adopted here", func(t *testing.T) {
		seen := codes{}
		for i := range rounds {
			f := s.granted(t, testIdentity(uniqueKey()), time.Minute)
			var err error
			race(i, func() { _, err = s.Adopt(t.Context(), envelope(f)) }, func() { s.end(t, f) })
			seen[leaseclient.CodeOf(err)]++
			if a, err := s.Acquire(t.Context(), acquireRequest(*f.Identity, "one")); err != nil || a.Lease.Token != uint64(f.Token)+1 {
				t.Fatalf("the next lease: %+v %v", a, err)
			}
		}
		seen.requireExactly(t, "", leaseclient.CodeLost)
	})
}

// TestNobodySharesALockWithStarIntel has workers of both sides take one lock in turn. There is one
// holder at a time, and every token is above all before it.
func TestNobodySharesALockWithStarIntel(t *testing.T) {
	t.Parallel()
	s, id := newStarIntelFixture(t), testIdentity(uniqueKey())
	var holders, grants [2]atomic.Int64
	var mu sync.Mutex
	last := int64(0)
	hold := func(side int, token int64) {
		if n := holders[side].Add(1) + holders[1-side].Load(); n != 1 {
			t.Errorf("%d holders at one time", n)
		}
		mu.Lock()
		if token <= last {
			t.Errorf("token %d after %d", token, last)
		}
		last = token
		mu.Unlock()
		grants[side].Add(1)
		holders[side].Add(-1)
	}
	end := time.Now().Add(time.Minute)
	enough := func() bool { return min(grants[0].Load(), grants[1].Load()) >= 30 }
	var work sync.WaitGroup
	for range 4 {
		work.Go(func() {
			for !enough() && time.Now().Before(end) {
				a, err := s.Acquire(t.Context(), acquireRequest(id, "one"))
				if leaseclient.CodeOf(err) == leaseclient.CodeConflict {
					continue
				}
				if err != nil {
					t.Error(err)
					return
				}
				hold(0, int64(a.Lease.Token))
				_, err = s.Release(t.Context(), releaseRequest(a.Lease))
				assert.NoError(t, err)
			}
		})
		work.Go(func() {
			for !enough() && time.Now().Before(end) {
				f, err := s.star.Acquire(t.Context(), id, "prn_star", time.Minute)
				if errors.Is(err, leasetest.ErrHeld) {
					continue
				}
				if err != nil {
					t.Error(err)
					return
				}
				hold(1, f.Token)
				if gone, err := s.star.End(t.Context(), f); err != nil || !gone {
					t.Errorf("StarIntel's lease was not there: %v", err)
				}
			}
		})
	}
	work.Wait()
	if !enough() {
		t.Errorf("%d leases were granted here, %d there", grants[0].Load(), grants[1].Load())
	}
}
