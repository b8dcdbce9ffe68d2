package api_test

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// fieldsOf are the members of an event that say something.
func fieldsOf(t testing.TB, e audit.Event) map[string]any {
	t.Helper()
	var m map[string]any
	require.NoError(t, json.Unmarshal(encode(t, e), &m))
	for k, v := range m {
		if v == "" || v == nil {
			delete(m, k)
		}
	}
	return m
}

// always are the members of every event.
var always = []string{
	"event_type", "at", "time_source", "latency_ms", "class", "correlation_id", "decision_id", "principal_class", "deadline_class", "code", "retryable", "backend_health",
}

// scope are the members that name an identity.
var scope = []string{"tenant_id", "program_id", "target_namespace", "target_id", "actor_name", "workflow_name", "operation_class"}

// caused are the members that name who asked with a key.
var caused = []string{"request_id", "principal_id", "credential_id"}

// auditLease are the members that name the caller's own lease.
var ofLease = []string{"lease_id", "fencing_token", "effective_ttl_ms", "trace_id", "execution_id", "job_id"}

func TestEventOfEveryOperationHasTheFieldsOfTheContract(t *testing.T) {
	f := newFixture(t)
	made, text := f.newKey(t, apikey.Key{PrincipalID: "prn_a", ClientID: "client_a", Grant: fullGrant()})
	c := caller{f: f, http: f.tcp, base: f.remote, key: text}
	other := f.holder(t, "other", fullGrant())
	x, y, z := c.acquire(t, "x"), other.acquire(t, "y"), other.acquire(t, "z")
	for _, tc := range []struct {
		op       string
		body     fields
		typ      audit.Type
		prev, to leaseclient.State
		members  []string
	}{
		{"acquire", acquireBody(identity("free")).and(fields{"ttl_ms": 20_000}), audit.TypeAcquire, "", "active",
			slices.Concat(always, scope, caused, ofLease, []string{"service_instance_id", "requested_ttl_ms", "resulting_state"})},
		{"inspect", identityBody(identity("x")).and(fields{"request_id": "r"}), audit.TypeInspect, "", "active",
			slices.Concat(always, scope, caused, ofLease, []string{"resulting_state"})},
		{"list", fields{"by": "target", "tenant_id": "tenant-main", "program_id": "program-a", "target_namespace": "ns", "target_id": "x", "request_id": "r"}, audit.TypeList, "", "",
			slices.Concat(always, scope[:4], caused)},
		{"history", identityBody(identity("x")).and(fields{"request_id": "r"}), audit.TypeHistory, "", "", slices.Concat(always, scope, caused)},
		{"adopt", envelope(x), audit.TypeAdopt, "", "active", slices.Concat(always, scope, caused, ofLease, []string{"resulting_state"})},
		{"renew", holderBody(x), audit.TypeRenew, "active", "active",
			slices.Concat(always, scope, caused, ofLease, []string{"service_instance_id", "previous_state", "resulting_state"})},
		{"release", holderBody(x), audit.TypeRelease, "active", "released",
			slices.Concat(always, scope, caused, ofLease, []string{"service_instance_id", "previous_state", "resulting_state"})},
		// Another owner's lease is named without what names that owner's work.
		{"force-release", revokeBody(y), audit.TypeForceRelease, "active", "released",
			slices.Concat(always, scope, caused, ofLease[:3], []string{"service_instance_id", "previous_state", "resulting_state", "reason", "incident_id"})},
		{"revoke", revokeBody(z), audit.TypeRevoke, "active", "revoked",
			slices.Concat(always, scope, caused, ofLease[:3], []string{"service_instance_id", "previous_state", "resulting_state", "reason", "incident_id"})},
	} {
		t.Run(tc.op, func(t *testing.T) {
			e := c.call(t, tc.op, tc.body).event
			m := fieldsOf(t, e)
			want := slices.Sorted(slices.Values(tc.members))
			if got := slices.Sorted(maps.Keys(m)); !slices.Equal(got, want) {
				t.Errorf("members %v, want %v", got, want)
			}
			if e.EventType != tc.typ || e.PreviousState != tc.prev || e.ResultingState != tc.to {
				t.Errorf("%s from %q to %q", e.EventType, e.PreviousState, e.ResultingState)
			}
			if e.Class != leaseclient.AuditAccepted || e.BackendHealth != audit.BackendOK || e.TimeSource != audit.TimeSourceStore || e.PrincipalClass != audit.ClassAPIKey {
				t.Errorf("event %+v", e)
			}
			if e.PrincipalID != "prn_a" || e.CredentialID != made.ID || e.RequestID != tc.body["request_id"] {
				t.Errorf("event %+v", e)
			}
		})
	}
	l := f.local().acquireLocal(t, "local")
	if e := f.local().want(t, "renew", fields{"lease_id": l.LeaseID}, leaseclient.CodeRenewed).event; e.PrincipalClass != audit.ClassLocal || e.PrincipalID != "prn_local" || e.InstanceID != "instance_sidecar" {
		t.Errorf("event %+v", e)
	}
}

func TestEventOfEveryRefusalHasItsClass(t *testing.T) {
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL") // The last check needs every subtest.
	classes := map[leaseclient.AuditClass]bool{}
	for _, row := range refused {
		t.Run(row.name, func(t *testing.T) {
			var mod []func(s *settings)
			if row.mod != nil {
				mod = append(mod, row.mod)
			}
			e := row.ask(t, newFixture(t, mod...)).event
			m := fieldsOf(t, e)
			for _, name := range always {
				if _, ok := m[name]; !ok {
					t.Errorf("%s is missing in %v", name, m)
				}
			}
			if !slices.Contains(audit.Types(), e.EventType) || e.EventType == audit.TypeRequest || e.Class != row.code.Info().Audit {
				t.Errorf("event %+v", e)
			}
			classes[e.Class] = true
		})
	}
	for _, class := range []leaseclient.AuditClass{
		leaseclient.AuditDenied, leaseclient.AuditConflicted, leaseclient.AuditStale, leaseclient.AuditExpired, leaseclient.AuditRateLimited, leaseclient.AuditBackendFailed,
	} {
		if !classes[class] {
			t.Errorf("no request was audited as %s", class)
		}
	}
}

func TestEventRecordsBackendHealth(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "x")
	for name, tc := range map[string]struct {
		ask  func() response
		want audit.BackendHealth
	}{
		"held by nobody here": {func() response {
			return f.local().want(t, "renew", fields{"lease_id": "lease_000_a"}, leaseclient.CodeLost)
		}, audit.BackendNotAsked},
		"stale": {func() response {
			return c.want(t, "renew", holderBody(l).and(fields{"fencing_token": 9}), leaseclient.CodeLost)
		}, audit.BackendOK},
		"malformed": {func() response { return c.callInvalid(t, "renew", []byte("[]")) }, audit.BackendNotAsked},
		"no credential": {func() response {
			return c.with("").want(t, "list", fields{}, leaseclient.CodeInvalidCredential)
		}, audit.BackendNotAsked},
		"audit broken": {func() response {
			f.breakSink(t)
			defer f.repairSink(t)
			return c.want(t, "revoke", revokeBody(l), leaseclient.CodeUnavailable)
		}, audit.BackendOK},
		"sidecar ends": {func() response {
			f.held.end()
			return c.want(t, "acquire", acquireBody(identity("y")), leaseclient.CodeUnavailable)
		}, audit.BackendNotAsked},
	} {
		if e := tc.ask().event; e.BackendHealth != tc.want {
			t.Errorf("%s: %s, want %s", name, e.BackendHealth, tc.want)
		}
	}
}

// breakSink breaks the sink and lets the log see it.
func (f *fixture) breakSink(t testing.TB) {
	t.Helper()
	f.sink.set(true)
	if err := f.audit.RecordDurably(t.Context(), audit.Event{EventType: audit.TypeReload, Code: leaseclient.CodeListed}); err == nil {
		t.Fatal("the sink is not broken")
	}
}

// repairSink mends the sink and lets the log see it.
func (f *fixture) repairSink(t testing.TB) {
	t.Helper()
	f.sink.set(false)
	require.NoError(t, f.audit.Healthy(t.Context()))
}

func TestLeaseIsNotInvalidatedWhileSinkIsBroken(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "a", fullGrant()).acquire(t, "x")
	admin := f.holder(t, "admin", fullGrant())
	f.breakSink(t)
	before := f.dump(t)
	for _, op := range []string{"force-release", "revoke"} {
		a := admin.want(t, op, revokeBody(l), leaseclient.CodeUnavailable)
		assert.Equal(t, http.StatusServiceUnavailable, a.status, "%s", a.raw)
		assert.NotContains(t, a.Msg, "/mnt", "%s", a.raw)
	}
	f.unchanged(t, before)
	// Everything that is not privileged goes on.
	admin.want(t, "acquire", acquireBody(identity("y")), leaseclient.CodeAcquired)
	f.repairSink(t)
	admin.want(t, "revoke", revokeBody(l), leaseclient.CodeRevoked)
	if rec := f.record(t, identity("x")); len(rec) != 0 {
		t.Errorf("the store holds %v", rec)
	}
}

// storedEvents are the events of one request that the sink holds.
func (f *fixture) storedEvents(t testing.TB, requestID any) []audit.Event {
	t.Helper()
	var out []audit.Event
	for _, line := range f.sink.stored() {
		var e audit.Event
		require.NoError(t, json.Unmarshal([]byte(line), &e))
		if e.RequestID == requestID {
			out = append(out, e)
		}
	}
	return out
}

func TestUnauditedInvalidationIsUnknownAndAuditedOnRetry(t *testing.T) {
	for op, code := range map[string]leaseclient.Code{"force-release": leaseclient.CodeReleased, "revoke": leaseclient.CodeRevoked} {
		t.Run(op, func(t *testing.T) {
			f := newFixture(t)
			l := f.holder(t, "a", fullGrant()).acquire(t, "x")
			admin := f.holder(t, "admin", fullGrant())
			require.NoError(t, f.audit.RecordDurably(t.Context(), audit.Event{EventType: audit.TypeReload, Code: leaseclient.CodeListed}))
			// The log has last seen the sink work; it breaks before the next event.
			f.sink.set(true)
			r := revokeBody(l)
			a := admin.want(t, op, r, leaseclient.CodeOutcomeUnknown)
			if !a.Retryable || strings.Contains(a.Msg, "/mnt") || a.event.Code != code {
				t.Errorf("%s, event %+v", a.raw, a.event)
			}
			if rec := f.record(t, identity("x")); len(rec) != 0 {
				t.Errorf("the lease is there: %v", rec)
			}
			if got := f.storedEvents(t, r["request_id"]); len(got) != 0 {
				t.Errorf("recorded %+v", got)
			}
			admin.want(t, op, r, leaseclient.CodeOutcomeUnknown)
			f.repairSink(t)
			a = admin.want(t, op, r, code)
			assert.True(t, a.Replayed, "a.Replayed is false: %s", a.raw)
			// The repetition in between may have found the sink mended.
			got := f.storedEvents(t, r["request_id"])
			if len(got) == 0 || len(got) > 2 || got[0].Code != code || got[0].LeaseID != l.LeaseID || got[0].Reason != "stuck" {
				t.Errorf("recorded %+v", got)
			}
		})
	}
}

func TestInvalidationIsAuditedBeforeResponse(t *testing.T) {
	f := newFixture(t)
	admin := f.holder(t, "admin", fullGrant())
	for op, code := range map[string]leaseclient.Code{"force-release": leaseclient.CodeReleased, "revoke": leaseclient.CodeRevoked} {
		r := revokeBody(f.holder(t, "a-"+op, fullGrant()).acquire(t, op))
		admin.want(t, op, r, code)
		if got := f.storedEvents(t, r["request_id"]); len(got) != 1 || got[0].Code != code {
			t.Errorf("%s: recorded %+v", op, got)
		}
	}
}

func TestFloodsAreCountedInTheLogAndKeptInTheSink(t *testing.T) {
	f := newFixture(t)
	const n = 60
	for range n {
		f.local().callInvalid(t, "acquire", []byte("[]"))
	}
	require.NoError(t, f.audit.Close())
	shown := f.observed.FilterMessage("audit").Len()
	summary := f.observed.FilterMessage("suppressed repeated audit events in the process log").All()
	if shown != 10 || len(summary) != 1 || summary[0].ContextMap()["count"] != int64(n-10) {
		t.Errorf("%d shown, summary %+v", shown, summary)
	}
	if got := len(f.sink.stored()); got != n {
		t.Errorf("the sink holds %d of %d", got, n)
	}
	if all := f.observed.Len(); all != 11 {
		t.Errorf("%d lines in the log for %d bad requests", all, n)
	}
}

func TestFailingSinkIsReportedAndBlocksOnlyPrivilegedOperations(t *testing.T) {
	f := newFixture(t)
	f.breakSink(t)
	l := f.local().acquireLocal(t, "x")
	f.local().want(t, "release", fields{"lease_id": l.LeaseID}, leaseclient.CodeReleased)
	require.NoError(t, f.audit.Close())
	if n := f.observed.FilterMessage("failed to store an audit event").Len(); n != 3 {
		t.Errorf("%d lines tell of the failure of 3 events", n)
	}
}

// begin accepts a commit under a lease and leaves it open.
func (f *fixture) begin(t testing.TB, l *api.Lease) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	in, err := f.store.Store.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: l.LeaseID, Deadline: deadline})
	require.NoError(t, err)
	_, err = f.store.Begin(t.Context(), leaseclient.BeginRequest{Ref: in.Lease.Ref(), Deadline: deadline, Commits: []leaseclient.Commit{
		{ID: "commit_1", Kind: leaseclient.KindDocument, Target: "db/doc", Effect: []byte("{}")},
	}})
	require.NoError(t, err)
}

func TestDrainReportsWritesInFlight(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "a", fullGrant()).acquire(t, "x")
	f.begin(t, l)
	a := f.holder(t, "admin", fullGrant()).want(t, "revoke", revokeBody(l).and(fields{"drain_ms": 50}), leaseclient.CodeRevoked)
	if *a.Drained || *a.InFlight != 1 || a.event.InFlight != 1 {
		t.Errorf("%s, event %+v", a.raw, a.event)
	}
}

func TestInvalidationIsAuditedOnceWhenClientDisconnects(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "a", fullGrant()).acquire(t, "x")
	f.begin(t, l)
	admin := f.holder(t, "admin", fullGrant())
	body := revokeBody(l).and(fields{"drain_ms": 30_000})
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	r := admin.request(t, "revoke", encode(t, body)).WithContext(ctx)
	done := make(chan error)
	go func() {
		res, err := admin.http.Do(r)
		if err == nil {
			_ = res.Body.Close()
		}
		done <- err
	}()
	// Wait for the drain. An earlier disconnect could interrupt the call to Valkey, whose outcome
	// would then be audited as unknown.
	leasetest.Eventually(t, "the drain has started", f.store.draining.Load)
	hangUp()
	if err := <-done; err == nil {
		t.Fatal("there is an answer")
	}
	// It returns when the request is through.
	f.servers[0].Close()
	if got := f.storedEvents(t, body["request_id"]); len(got) != 1 || got[0].Code != leaseclient.CodeRevoked {
		t.Errorf("recorded %+v", got)
	}
	if got := f.eventsOf(r.Header.Get(api.HeaderCorrelation)); len(got) != 1 {
		t.Errorf("events %+v", got)
	}
}

func TestDeniedRevocationRevealsKeyOnlyInAuditLog(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "a", fullGrant()).acquire(t, "hidden")
	elsewhere := fullGrant()
	elsewhere.Allow[0].Tenant = "other"
	for code, c := range map[leaseclient.Code]caller{leaseclient.CodeAccessDenied: f.local(), leaseclient.CodeLost: f.holder(t, "b", elsewhere)} {
		if a := c.want(t, "revoke", revokeBody(l), code); a.event.TargetID != "hidden" || strings.Contains(a.Msg, "hidden") {
			t.Errorf("%s, event %+v", a.raw, a.event)
		}
	}
}
