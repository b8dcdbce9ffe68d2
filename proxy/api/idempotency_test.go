package api_test

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/apikey"
)

func TestRepeatedAcquisitionReturnsItsFirstLeaseAndToken(t *testing.T) {
	f := newFixture(t)
	for name, c := range map[string]caller{"over TCP": f.holder(t, "a", fullGrant()), "on the control socket": f.local()} {
		t.Run(name, func(t *testing.T) {
			r := acquireBody(identity("x" + c.owner))
			if c.key == "" {
				r = r.without("service_instance_id", "execution_id")
			}
			first := c.want(t, "acquire", r, leaseclient.CodeAcquired)
			before := f.dump(t)
			again := c.want(t, "acquire", r, leaseclient.CodeAcquired)
			if first.Replayed || !again.Replayed || *again.Lease != *first.Lease || again.CurrentState != leaseclient.StateActive {
				t.Errorf("first %s, again %s", first.raw, again.raw)
			}
			f.unchanged(t, before)
			for _, change := range []fields{
				{"ttl_ms": 12_345}, {"maximum_lifetime_ms": 100_000}, {"job_id": "job_2"}, {"trace_id": "trace_2"}, {"execution_id": "execution_2"}, {"metadata": fields{"note": "other"}},
			} {
				c.want(t, "acquire", r.and(change), leaseclient.CodeIdempotencyConflict)
			}
			f.unchanged(t, before)
		})
	}
}

func TestRepeatedAcquisitionReportsCurrentLeaseState(t *testing.T) {
	f := newFixture(t)
	c, admin := f.holder(t, "a", fullGrant()), f.holder(t, "admin", fullGrant())
	for want, end := range map[leaseclient.State]func(l *api.Lease){
		leaseclient.StateReleased: func(l *api.Lease) { c.want(t, "release", holderBody(l), leaseclient.CodeReleased) },
		leaseclient.StateRevoked:  func(l *api.Lease) { admin.want(t, "revoke", revokeBody(l), leaseclient.CodeRevoked) },
		leaseclient.StateExpired:  func(l *api.Lease) { f.expire(t, l) },
	} {
		r := acquireBody(identity("t-" + string(want)))
		first := c.want(t, "acquire", r, leaseclient.CodeAcquired)
		end(first.Lease)
		again := c.want(t, "acquire", r, leaseclient.CodeAcquired)
		assert.True(t, again.Replayed, "again.Replayed is false: %s: %s", want, again.raw)
		assert.Equal(t, want, again.CurrentState, "%s", again.raw)
		assert.Equal(t, want, again.Lease.State, "%s", again.raw)
		assert.Equal(t, first.Lease.LeaseID, again.Lease.LeaseID, "%s: %s", want, again.raw)
		assert.Equal(t, first.Lease.Token, again.Lease.Token, "%s: %s", want, again.raw)
		next := c.want(t, "acquire", r.and(fields{"request_id": leaseclient.NewID("request")}), leaseclient.CodeAcquired)
		if next.Lease.Token <= first.Lease.Token || next.Lease.LeaseID == first.Lease.LeaseID {
			t.Errorf("the next lease is %+v", next.Lease)
		}
		// A repetition says nothing of the successor and does it no harm.
		if again := c.want(t, "acquire", r, leaseclient.CodeAcquired); again.CurrentState != want {
			t.Errorf("%s after a successor: %s", want, again.raw)
		}
		if rec := f.record(t, next.Lease.Identity); rec["lease_id"] != next.Lease.LeaseID {
			t.Errorf("the store holds %v", rec)
		}
	}
}

func TestSidecarDoesNotRenewEndedLeaseOfRepeatedAcquisition(t *testing.T) {
	f := newFixture(t)
	r := identityBody(identity("x")).and(fields{"request_id": "r1"})
	l := f.local().want(t, "acquire", r, leaseclient.CodeAcquired).Lease
	f.local().want(t, "release", fields{"lease_id": l.LeaseID}, leaseclient.CodeReleased)
	n := f.held.Count()
	if a := f.local().want(t, "acquire", r, leaseclient.CodeAcquired); a.CurrentState != leaseclient.StateReleased || f.held.Count() != n {
		t.Errorf("%s, %d held", a.raw, f.held.Count())
	}
}

func TestRepeatedRenewalReturnsItsFirstResultAndExtendsNothing(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "x")
	r := holderBody(l)
	first := c.want(t, "renew", r, leaseclient.CodeRenewed)
	before := f.dump(t)
	again := c.want(t, "renew", r, leaseclient.CodeRenewed)
	if first.Replayed || !again.Replayed || *again.Lease != *first.Lease {
		t.Errorf("first %s, again %s", first.raw, again.raw)
	}
	c.want(t, "renew", r.and(fields{"fencing_token": l.Token + 1}), leaseclient.CodeIdempotencyConflict)
	c.want(t, "renew", r.and(fields{"service_instance_id": "instance_2"}), leaseclient.CodeIdempotencyConflict)
	f.unchanged(t, before)
}

func TestRepeatedReleaseReturnsItsFirstResultAndSparesTheSuccessor(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "x")
	r := holderBody(l)
	first := c.want(t, "release", r, leaseclient.CodeReleased)
	next := c.acquire(t, "x")
	before := f.dump(t)
	again := c.want(t, "release", r, leaseclient.CodeReleased)
	if first.Replayed || !again.Replayed || *again.Lease != *first.Lease {
		t.Errorf("first %s, again %s", first.raw, again.raw)
	}
	c.want(t, "release", r.and(fields{"fencing_token": next.Token}), leaseclient.CodeIdempotencyConflict)
	c.want(t, "release", holderBody(l), leaseclient.CodeLost)
	f.unchanged(t, before)
}

func TestReleaseWithReusedRequestIDKeepsLease(t *testing.T) {
	f := newFixture(t)
	c := f.local()
	acquire := func() fields {
		return fields{"lease_id": c.want(t, "acquire", identityBody(identity("x")), leaseclient.CodeAcquired).Lease.LeaseID}
	}
	c.want(t, "release", acquire().and(fields{"request_id": "used"}), leaseclient.CodeReleased)
	next := acquire()

	c.want(t, "release", next.and(fields{"request_id": "used"}), leaseclient.CodeIdempotencyConflict)

	c.want(t, "renew", next, leaseclient.CodeRenewed)
	assert.False(t, c.want(t, "release", next.and(fields{"request_id": "new"}), leaseclient.CodeReleased).Replayed)
}

func TestRepeatedForceReleaseAndRevokeReturnTheirFirstResultAndSpareTheSuccessor(t *testing.T) {
	f := newFixture(t)
	c, admin := f.holder(t, "a", fullGrant()), f.holder(t, "admin", grantWith(apikey.ForceRelease))
	for op, code := range map[string]leaseclient.Code{"force-release": leaseclient.CodeReleased, "revoke": leaseclient.CodeRevoked} {
		t.Run(op, func(t *testing.T) {
			l := c.acquire(t, op)
			r := revokeBody(l)
			first := admin.want(t, op, r, code)
			next := c.acquire(t, op)
			before := f.dump(t)
			again := admin.want(t, op, r, code)
			if first.Replayed || !again.Replayed || *again.Lease != *first.Lease || *again.InFlight != *first.InFlight {
				t.Errorf("first %s, again %s", first.raw, again.raw)
			}
			for _, change := range []fields{{"reason": "other"}, {"incident_id": "other"}, {"fencing_token": next.Token}} {
				admin.want(t, op, r.and(change), leaseclient.CodeIdempotencyConflict)
			}
			// Without a reason or an incident nothing is looked at.
			admin.want(t, op, revokeBody(next).without("reason", "incident_id"), leaseclient.CodeInvalid)
			// Neither another token nor the id of a lease that is over takes a successor
			// that nobody saw.
			admin.want(t, op, revokeBody(next).and(fields{"fencing_token": l.Token}), leaseclient.CodeLost)
			admin.want(t, op, revokeBody(l).and(fields{"fencing_token": next.Token}), leaseclient.CodeLost)
			f.unchanged(t, before)
		})
	}
}

func TestOneRequestIDOfTwoPrincipalsIsTwoRequests(t *testing.T) {
	f := newFixture(t)
	a, b := f.holder(t, "a", fullGrant()), f.holder(t, "b", fullGrant())
	l := a.want(t, "acquire", acquireBody(identity("x")).and(fields{"request_id": "one"}), leaseclient.CodeAcquired).Lease
	b.want(t, "acquire", acquireBody(identity("x")).and(fields{"request_id": "one"}), leaseclient.CodeConflict)
	other := b.want(t, "acquire", acquireBody(identity("y")).and(fields{"request_id": "one"}), leaseclient.CodeAcquired)
	assert.False(t, other.Replayed, "other.Replayed is true: %s", other.raw)
	assert.NotEqual(t, l.LeaseID, other.Lease.LeaseID, "%s", other.raw)
}

func TestExactlyOneConcurrentAcquisitionIsGranted(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	var group sync.WaitGroup
	answers := make([]response, 20)
	for i := range answers {
		group.Go(func() { answers[i] = c.call(t, "acquire", acquireBody(identity("x"))) })
	}
	group.Wait()
	granted := 0
	for _, a := range answers {
		switch a.Code {
		case leaseclient.CodeAcquired:
			granted++
			if rec := f.record(t, identity("x")); rec["lease_id"] != a.Lease.LeaseID || rec["fencing_token"] != "1" {
				t.Errorf("granted %s, the store holds %v", a.raw, rec)
			}
		case leaseclient.CodeConflict:
		default:
			t.Errorf("the acquisition has an unexpected answer: %s", a.raw)
		}
	}
	if granted != 1 {
		t.Errorf("%d were granted", granted)
	}
}

func TestConcurrentAcquisitionsDoNotExceedQuota(t *testing.T) {
	f := newFixture(t, func(s *settings) { s.api.MaxLeases = 3 })
	c := f.holder(t, "a", fullGrant())
	var group sync.WaitGroup
	answers := make([]response, 12)
	for i := range answers {
		group.Go(func() { answers[i] = c.call(t, "acquire", acquireBody(identity("t"+itoa(uint64(i))))) })
	}
	group.Wait()
	var held []*api.Lease
	for _, a := range answers {
		if a.Code == leaseclient.CodeAcquired {
			held = append(held, a.Lease)
		} else if a.Code != leaseclient.CodeRateLimited {
			t.Errorf("the acquisition has an unexpected answer: %s", a.raw)
		}
	}
	if len(held) == 0 || len(held) > 3 {
		t.Fatalf("%d leases were granted, the quota is 3", len(held))
	}
	for i := len(held); i < 3; i++ {
		c.acquire(t, "more"+itoa(uint64(i)))
	}
	c.want(t, "acquire", acquireBody(identity("one-more")), leaseclient.CodeRateLimited)
	c.want(t, "release", holderBody(held[0]), leaseclient.CodeReleased)
	c.acquire(t, "one-more")
}
