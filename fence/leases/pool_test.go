package leases

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

func (s *sidecar) write(name string) fence.Handle {
	s.t.Helper()
	h, err := s.Acquire(s.t.Context(), fence.PoolRequest{Identity: target(name), ForWrite: true})
	is(s, err, nil)
	return h
}

// refusal returns why a write gets no lease.
func (s *sidecar) refusal(name string) leaseclient.Code {
	_, err := s.Acquire(s.t.Context(), fence.PoolRequest{Identity: target(name), ForWrite: true})
	return leaseclient.CodeOf(err)
}

// job hands out a job of the target "a".
func (s *sidecar) job(d policy.Decision) fence.Job {
	s.t.Helper()
	d.Identity = target("a")
	j := s.jobs.Add(fence.JobRequest{Decision: d})
	if err := j.Await(s.t.Context()); !j.HandOut() {
		s.t.Errorf("no job: %v", err)
	}
	return j
}

func TestPoolKeepsLeaseWhileInUse(t *testing.T) {
	virtual(t, func(s *sidecar) {
		first, second := s.write("a"), s.write("a")
		first.Release(fence.LingerIdle)
		first.Release(fence.LingerIdle)
		s.requireLeaseAfter(2*ttl, "a", "1 active")
		second.Release(fence.LingerIdle)
		s.requireLeaseAfter(4*time.Second, "a", "1 active")
		s.requireLeaseAfter(2*time.Second, "a", "1 released")
	})
}

func TestPoolReplacesLeaseBeforeItsEnd(t *testing.T) {
	virtual(t, func(s *sidecar) {
		for range hold / time.Second {
			h := s.write("a")
			time.Sleep(time.Second)
			h.Release(fence.LingerIdle)
		}
		s.requireEvents("acquired expiring released acquired")
	})
}

func TestPoolGivesEachJobALeaseOfItsOwn(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.write("a").Release(fence.LingerIdle)
		j := s.job(policy.Decision{Alone: true})
		s.requireLeaseAfter(hold-time.Second, "a", "2 active")
		s.write("a").Release(fence.LingerIdle)
		j.Done()
		s.requireLeaseAfter(0, "a", "2 released")
		is(s, s.job(policy.Decision{}).Ref(), s.job(policy.Decision{}).Ref())
		s.requireLeaseAfter(hold+time.Second, "a", "3 released")
		s.requireEvents("acquired released acquired expiring released acquired expiring max_lifetime")
	})
}

func TestPoolRefusals(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.another(nil).write("busy")
		is(s, s.refusal("busy"), leaseclient.CodeConflict)
		_, err := s.Acquire(s.t.Context(), fence.PoolRequest{Identity: target("busy"), ForWrite: true, NoWait: true})
		require.ErrorIs(s.t, err, fence.ErrBusy)
		for _, name := range []string{"a", "b", "c"} {
			s.write(name)
		}
		is(s, s.refusal("d"), leaseclient.CodeRateLimited)
		s.EndPool()
		is(s, s.refusal("d"), leaseclient.CodeUnavailable)
	})
}

func TestPoolLeavesNoLeaseThatNobodyKeeps(t *testing.T) {
	virtual(t, func(s *sidecar) {
		ctx, cancel := context.WithTimeout(s.t.Context(), roundTrip/2)
		defer cancel()
		_, err := s.Acquire(ctx, fence.PoolRequest{Identity: target("given-up")})
		is(s, leaseclient.CodeOf(err), leaseclient.CodeUnavailable)
		s.requireLeaseAfter(time.Second, "given-up", "1 released")
		for name, c := range map[string]struct {
			pause time.Duration
			token uint64
		}{"at-once": {0, 1}, "too-late": {2 * ttl, 2}} {
			s.store.unanswered.Store(5)
			is(s, s.refusal(name), leaseclient.CodeUnavailable)
			time.Sleep(c.pause)
			is(s, s.write(name).Ref().Token, c.token)
		}
	})
}

func TestPoolPausesAfterALeaseWasTakenAway(t *testing.T) {
	for by, want := range map[string]leaseclient.Code{"operator": leaseclient.CodeLost, "starintel": leaseclient.CodeLost, "recovery": "", "p": ""} {
		for _, foundBy := range []string{"notice", "renewal", "release"} {
			virtual(t, func(s *sidecar) {
				came := func() policy.Decision {
					return policy.Decision{MessageLease: policy.MessageLease{LeaseID: s.grant("a").Lease.LeaseID}}
				}
				j := s.job(came())
				s.store.end(target("a"), leaseclient.StateReleased, by, foundBy == "notice")
				if foundBy != "release" {
					<-j.Lost()
				}
				j.Done()
				if is(s, s.refusal("a"), want); want != "" {
					s.job(came()).Done() // StarIntel's next lease does not wait
					time.Sleep(time.Minute)
					is(s, s.refusal("a"), "")
				}
			})
		}
	}
}

func TestPoolAcquiresNothingForABarredJob(t *testing.T) {
	virtual(t, func(s *sidecar) {
		s.job(policy.Decision{}).Abandon()
		other := s.another(nil)
		other.job(policy.Decision{}).Abandon()
		s.requireLeaseAfter(0, "a", "2 released")
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(s.t, s.jobs.Add(fence.JobRequest{Decision: policy.Decision{Identity: target("a")}}).Await(ctx), fence.ErrElsewhere)
		is(s, other.job(policy.Decision{}).Ref().Token, 3)
	})
}

func TestPoolAloneAtATargetPausesOnceASecond(t *testing.T) {
	virtual(t, func(s *sidecar) {
		pauses := 0
		for start := time.Now(); time.Since(start) < 5*time.Second; {
			asked := time.Now()
			j := s.job(policy.Decision{Alone: true})
			if asked != start && time.Since(asked) > roundTrip {
				pauses++
			}
			time.Sleep(100 * time.Millisecond) // virtual time
			j.Done()
		}
		is(s, pauses, 4)
	})
}

func TestPoolReleasesTheLeaseOfAJobAtItsEnd(t *testing.T) {
	virtual(t, func(s *sidecar) {
		j := s.job(policy.Decision{Alone: true})
		s.write("a").Release(fence.LingerIdle)
		j.Done()
		s.requireLeaseAfter(0, "a", "1 released")
	})
}

func TestPoolKeepsLeaseThatAJobAndAWriteUse(t *testing.T) {
	virtual(t, func(s *sidecar) {
		j, h := s.job(policy.Decision{Alone: true}), s.write("a")
		s.requireLeaseAfter(time.Second, "a", "1 active")
		j.Done()
		s.requireLeaseAfter(time.Second, "a", "1 active")
		h.Release(fence.LingerNone)
		s.requireLeaseAfter(0, "a", "1 released")
	})
}

// TestPoolSharesAnAdoptedLeaseOnlyWithItsOwnMessages has StarIntel end a lease unnoticed, and grant the next one.
func TestPoolSharesAnAdoptedLeaseOnlyWithItsOwnMessages(t *testing.T) {
	virtual(t, func(s *sidecar) {
		use := func(leaseID string) (fence.Handle, error) {
			return s.Acquire(s.t.Context(), fence.PoolRequest{Identity: target("a"), Shared: true, NoWait: true, MessageLease: policy.MessageLease{LeaseID: leaseID}})
		}
		first := s.grant("a").Lease.LeaseID
		for _, named := range []string{first, first, ""} {
			h, err := use(named)
			is(s, err == nil && h.Ref().LeaseID == first, true)
		}
		s.store.end(target("a"), leaseclient.StateReleased, "starintel", false)
		_, err := use(s.grant("a").Lease.LeaseID)
		is(s, leaseclient.CodeOf(err), leaseclient.CodeConflict)
	})
}

func TestLostJobIsRepeatedUnderARowOfOwnLeases(t *testing.T) {
	virtual(t, func(s *sidecar) {
		for range 3 {
			s.job(policy.Decision{Alone: true}).Abandon()
		}
		s.requireLeaseAfter(0, "a", "3 released")
		is(s, len(s.jobs.Status()), 3)
	})
}

// A lease that is acquired in vain would overtake the lost jobs of other replicas.
func TestLostJobBehindAnotherReplicaAcquiresNothing(t *testing.T) {
	for _, forgets := range []bool{false, true} {
		virtual(t, func(s *sidecar) {
			forget := s.store.valkey.Backup()
			s.job(policy.Decision{Alone: true}).Abandon()
			s.requireLeaseAfter(0, "a", "1 released")
			want := "2 released"
			if forgets {
				forget()
				time.Sleep(ttl) // virtual time: the sidecars connect again
				want = "1 released"
			}
			s.another(nil).job(policy.Decision{Alone: true}).Done()
			ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
			defer cancel()
			err := s.jobs.Add(fence.JobRequest{Decision: policy.Decision{Identity: target("a")}}).Await(ctx)
			require.ErrorIs(s.t, err, fence.ErrElsewhere)
			s.requireLeaseAfter(0, "a", want)
		})
	}
}
