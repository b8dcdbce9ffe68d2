package api_test

import (
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// forget has the sidecar of the control socket know nothing of its leases, as after a
// restart without a state file.
func (h *fakeHeldLeases) forget() {
	h.stop()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.keepers = make(map[string]*leaseclient.Keeper)
}

// TestControlSocketIdempotencySurvivesSidecarRestart: the first result is the answer after a
// restart, and when a successor has the target. What is no repetition is refused.
func TestControlSocketIdempotencySurvivesSidecarRestart(t *testing.T) {
	f := newFixture(t)
	c := f.local()
	l := c.acquireLocal(t, "x")
	renewal := fields{"request_id": "renew-1", "lease_id": l.LeaseID}
	release := fields{"request_id": "release-1", "lease_id": l.LeaseID}
	c.want(t, "renew", renewal, leaseclient.CodeRenewed)
	c.want(t, "release", release, leaseclient.CodeReleased)
	for name, change := range map[string]func(){"released": func() {}, "restarted": f.held.forget, "succeeded": func() { c.acquireLocal(t, "x") }} {
		change()
		before := f.dump(t)
		for op, r := range map[string]fields{"renew": renewal, "release": release} {
			a := c.want(t, op, r, map[string]leaseclient.Code{"renew": leaseclient.CodeRenewed, "release": leaseclient.CodeReleased}[op])
			if !a.Replayed || a.Lease.LeaseID != l.LeaseID || a.Lease.Token != l.Token {
				t.Errorf("%s, %s again: %s", name, op, a.raw)
			}
			c.want(t, op, r.and(fields{"request_id": leaseclient.NewID("request")}), leaseclient.CodeLost)
		}
		f.unchanged(t, before)
	}
}

// TestLeaseOfAnotherSidecarIsNotTouchedOnTheControlSocket: one that has the same principal.
func TestLeaseOfAnotherSidecarIsNotTouchedOnTheControlSocket(t *testing.T) {
	f := newFixture(t)
	l := f.local().acquireLocal(t, "x")
	f.held.forget()
	before := f.dump(t)
	for _, op := range []string{"renew", "release"} {
		f.local().want(t, op, fields{"request_id": "one", "lease_id": l.LeaseID}, leaseclient.CodeLost)
		f.local().want(t, op, fields{"lease_id": l.LeaseID}, leaseclient.CodeLost)
	}
	f.unchanged(t, before)
}

// TestRetryWithRotatedAPIKeyFindsItsLease: the credential is not part of the request.
func TestRetryWithRotatedAPIKeyFindsItsLease(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	r := acquireBody(identity("x"))
	first := c.want(t, "acquire", r, leaseclient.CodeAcquired)
	_, text := f.newKey(t, apikey.Key{PrincipalID: "prn_a", ClientID: "client_other", Grant: fullGrant()})
	before := f.dump(t)
	again := c.with(text).want(t, "acquire", r, leaseclient.CodeAcquired)
	if !again.Replayed || *again.Lease != *first.Lease {
		t.Errorf("first %s, again %s", first.raw, again.raw)
	}
	c.with(text).want(t, "acquire", r.and(fields{"job_id": "job_2"}), leaseclient.CodeIdempotencyConflict)
	f.unchanged(t, before)
}

// TestRepeatedAcquisitionIsAnsweredWhereNewOnesAreRefused: by the quota, and by a sidecar that
// takes no new work.
func TestRepeatedAcquisitionIsAnsweredWhereNewOnesAreRefused(t *testing.T) {
	f := newFixture(t, func(s *settings) { s.api.MaxLeases = 1 })
	local, remote := f.local(), f.holder(t, "a", fullGrant())
	mine := acquireBody(identity("x")).without("service_instance_id")
	theirs := acquireBody(identity("y"))
	first := local.want(t, "acquire", mine, leaseclient.CodeAcquired)
	remote.want(t, "acquire", theirs, leaseclient.CodeAcquired)
	for _, code := range []leaseclient.Code{leaseclient.CodeRateLimited, leaseclient.CodeUnavailable} {
		a := local.want(t, "acquire", mine, leaseclient.CodeAcquired)
		assert.True(t, a.Replayed, "a.Replayed is false: %s", a.raw)
		assert.Equal(t, *first.Lease, *a.Lease, "%s", a.raw)
		a = remote.want(t, "acquire", theirs, leaseclient.CodeAcquired)
		assert.True(t, a.Replayed, "a.Replayed is false: %s", a.raw)
		local.want(t, "acquire", acquireBody(identity("z")).without("service_instance_id"), code)
		remote.want(t, "acquire", acquireBody(identity("z")), code)
		f.held.end()
	}
}

// TestRepeatedRequestIsAuditedAsReplay: nobody takes it for another transition.
func TestRepeatedRequestIsAuditedAsReplay(t *testing.T) {
	f := newFixture(t)
	c, admin := f.holder(t, "a", fullGrant()), f.holder(t, "admin", fullGrant())
	acquire := acquireBody(identity("x"))
	l := c.want(t, "acquire", acquire, leaseclient.CodeAcquired).Lease
	renew, revoke := holderBody(l), revokeBody(l)
	for _, op := range []struct {
		by   caller
		name string
		body fields
		code leaseclient.Code
	}{{c, "acquire", acquire, leaseclient.CodeAcquired}, {c, "renew", renew, leaseclient.CodeRenewed}, {admin, "revoke", revoke, leaseclient.CodeRevoked}} {
		if op.name != "acquire" {
			e := op.by.want(t, op.name, op.body, op.code).event
			assert.False(t, e.Replayed, "e.Replayed is true: %s: %+v", op.name, e)
			assert.Equal(t, leaseclient.StateActive, e.PreviousState, "%s: %+v", op.name, e)
		}
		if e := op.by.want(t, op.name, op.body, op.code).event; !e.Replayed || e.PreviousState != e.ResultingState || e.LeaseID != l.LeaseID {
			t.Errorf("%s again: %+v", op.name, e)
		}
	}
}

// TestRepeatedRevocationIsNotDeniedWhileASinkIsBroken: it was done, and is not recorded
// everywhere yet.
func TestRepeatedRevocationIsNotDeniedWhileASinkIsBroken(t *testing.T) {
	f := newFixture(t)
	l, admin := f.holder(t, "a", fullGrant()).acquire(t, "x"), f.holder(t, "admin", fullGrant())
	r := revokeBody(l)
	admin.want(t, "revoke", r, leaseclient.CodeRevoked)
	f.breakSink(t)
	admin.want(t, "revoke", r, leaseclient.CodeOutcomeUnknown)
	f.repairSink(t)
	admin.want(t, "revoke", r, leaseclient.CodeRevoked)
}

// TestDeadlineBoundsTheWholeCall: also where the lease store stands still.
func TestDeadlineBoundsTheWholeCall(t *testing.T) {
	var link *leasetest.Link
	f := newFixture(t, func(s *settings) {
		u, err := url.Parse(s.store.URL)
		require.NoError(t, err)
		link = leasetest.NewLink(t, u.Host)
		u.Host = link.Addr()
		s.store.URL, s.store.CallTimeout, s.store.DialTimeout = u.String(), time.Minute, time.Minute
	})
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "x")
	defer link.HoldRequests()()
	for op, r := range map[string]fields{"acquire": acquireBody(identity("y")), "renew": holderBody(l), "inspect": {"lease_id": l.LeaseID}, "revoke": revokeBody(l)} {
		start := time.Now()
		a := c.call(t, op, r.and(fields{"deadline_at": start.Add(700 * time.Millisecond).UTC().Format(time.RFC3339Nano)}))
		if took := time.Since(start); took > 4*time.Second || a.Code != leaseclient.CodeOutcomeUnknown && a.Code != leaseclient.CodeDeadlineExceeded {
			t.Errorf("%s after %v: %s", op, took, a.raw)
		}
	}
}

// TestZeroIsNotTreatedAsOmitted: what has a default where it is left out is refused as zero.
func TestZeroIsNotTreatedAsOmitted(t *testing.T) {
	f := newFixture(t)
	for op, names := range map[string][]string{"acquire": {"ttl_ms", "maximum_lifetime_ms", "heartbeat_ms"}, "list": {"limit"}, "history": {"limit"}} {
		for _, name := range names {
			r := identityBody(identity("x"))
			if op == "list" {
				r = fields{}
			}
			if a := f.local().callInvalid(t, op, encode(t, r.and(fields{name: 0}))); a.Code != leaseclient.CodeInvalid {
				t.Errorf("%s with %s 0: %s", op, name, a.raw)
			}
		}
	}
}

// TestEventOfARefusalNamesWhatWasAskedFor, whoever refuses it.
func TestEventOfARefusalNamesWhatWasAskedFor(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "a", fullGrant()).acquire(t, "x")
	conflict := f.holder(t, "b", fullGrant()).want(t, "acquire", acquireBody(identity("x")), leaseclient.CodeConflict).event
	if conflict.TraceID != "trace_1" || conflict.ExecutionID != "execution_1" || conflict.JobID != "job_1" || conflict.Identity != identity("x") {
		t.Errorf("a refused acquisition: %+v", conflict)
	}
	weak := f.holder(t, "weak", grantWith(apikey.Read))
	r := revokeBody(l)
	e := weak.want(t, "revoke", r, leaseclient.CodeAccessDenied).event
	if e.RequestID != r["request_id"] || e.LeaseID != l.LeaseID || e.Token != l.Token || e.Reason != r["reason"] || e.IncidentID != r["incident_id"] {
		t.Errorf("a refusal for a missing capability: %+v", e)
	}
	e = weak.want(t, "acquire", acquireBody(identity("y")), leaseclient.CodeAccessDenied).event
	assert.Equal(t, identity("y"), e.Identity, "%+v", e)
	assert.Equal(t, "trace_1", e.TraceID, "%+v", e)
	assert.Equal(t, audit.TypeAcquire, e.EventType, "%+v", e)
}

// TestHolderGetsTheEnvelopeOfItsJob: what acquire answers is all that adopt asks for.
func TestHolderGetsTheEnvelopeOfItsJob(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "a", fullGrant()).want(t, "acquire", acquireBody(identity("x")), leaseclient.CodeAcquired).Lease
	f.local().want(t, "adopt", fields{
		"lock_key": l.LockKey, "lease_id": l.LeaseID, "fencing_token": l.Token, "expires_at": l.ExpiresAt.String(), "execution_id": l.ExecutionID, "trace_id": l.TraceID,
	}, leaseclient.CodeAdopted)
	for _, who := range []caller{f.holder(t, "b", fullGrant()), f.holder(t, "c", grantWith(apikey.Read))} {
		if a := who.want(t, "inspect", fields{"lease_id": l.LeaseID}, leaseclient.CodeInspected); a.Lease.LockKey != "" {
			t.Errorf("somebody else sees %s", a.raw)
		}
	}
}
