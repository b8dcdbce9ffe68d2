package valkeystore

import (
	"crypto/tls"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// TestInvalidRequestIsRefusedBeforeAnythingIsSent asks a store that has no server: what
// would be sent ends as unavailable.
func TestInvalidRequestIsRefusedBeforeAnythingIsSent(t *testing.T) {
	t.Parallel()
	s := offline(t)
	ctx, id, long := t.Context(), testIdentity("a"), strings.Repeat("a", leaseclient.MaxTargetBytes+1)
	l := leaseclient.Lease{
		Identity: id, LockKey: id.LockKey(), LeaseID: "lease_000_a", Owner: owner("one"), Token: 1, ExpiresAt: 1, ExecutionID: "execution_1", TraceID: "trace_1",
	}
	acquire := func(change func(r *leaseclient.AcquireRequest)) error {
		r := acquireRequest(id, "one")
		change(&r)
		_, err := s.Acquire(ctx, r)
		return err
	}
	begin := func(change func(r *leaseclient.BeginRequest)) error {
		r := beginRequest(l, commit("1"), commit("2"))
		change(&r)
		_, err := s.Begin(ctx, r)
		return err
	}
	claim := func(change func(r *leaseclient.ClaimRequest)) error {
		r := leaseclient.ClaimRequest{LockKey: l.LockKey, Mode: leaseclient.ClaimOwn, Claimer: settler, IDs: []string{"commit_1"}, Deadline: soon()}
		change(&r)
		_, err := s.Claim(ctx, r)
		return err
	}
	end := func(outcomes ...leaseclient.Ending) error { return s.End(ctx, l.LockKey, "", outcomes) }
	started := &recovery{s: s, layout: &layout{generation: "1", shards: 4}}
	raise := func(lockKey string) error { _, err := started.Raise(ctx, lockKey, id, 1); return err }

	for name, err := range map[string]error{
		"acquire": acquire(func(*leaseclient.AcquireRequest) {}), "begin": begin(func(*leaseclient.BeginRequest) {}),
		"claim": claim(func(*leaseclient.ClaimRequest) {}), "end": end(leaseclient.Ending{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed}),
	} {
		if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable {
			t.Errorf("%s with nothing wrong: %v", name, err)
		}
	}
	for _, tc := range []struct {
		field string
		err   error
	}{
		{"request_id", acquire(func(r *leaseclient.AcquireRequest) { r.RequestID = "" })},
		{"ttl_ms", acquire(func(r *leaseclient.AcquireRequest) { r.TTL = 1000 * time.Hour })},
		{"metadata", acquire(func(r *leaseclient.AcquireRequest) { r.Metadata = map[string]any{"f": func() {}} })},
		{"request_id", errorOf(s.Renew(ctx, leaseclient.RenewRequest{}))},
		{"request_id", errorOf(s.Release(ctx, leaseclient.ReleaseRequest{}))},
		{"to", errorOf(s.Invalidate(ctx, leaseclient.InvalidateRequest{}))},
		{"deadline_at", errorOf(s.Inspect(ctx, leaseclient.InspectRequest{LeaseID: l.LeaseID}))},
		{"deadline_at", errorOf(s.Adopt(ctx, leaseclient.AdoptRequest{}))},
		{"tenant_id", errorOf(s.InFlight(ctx, leaseclient.Identity{}, soon()))},

		{"commits", begin(func(r *leaseclient.BeginRequest) { r.Commits = nil })},
		{"commits", begin(func(r *leaseclient.BeginRequest) { r.Commits = slices.Repeat(r.Commits, MaxBatch) })},
		{"lock_key", begin(func(r *leaseclient.BeginRequest) { r.Ref.Identity = testIdentity("b") })},
		{"deadline_at", begin(func(r *leaseclient.BeginRequest) { r.Deadline = time.Time{} })},
		{"lease_id", begin(func(r *leaseclient.BeginRequest) { r.Ref.LeaseID = "" })},
		{"trace_id", begin(func(r *leaseclient.BeginRequest) { r.Ref.TraceID = "a b" })},
		{"attempt", begin(func(r *leaseclient.BeginRequest) { r.Attempt = "a b" })},
		{"trace_id", begin(func(r *leaseclient.BeginRequest) { r.Commits[1].TraceID = "a b" })},
		{"commit_id", begin(func(r *leaseclient.BeginRequest) { r.Commits[1].ID = "" })},
		{"commit_id", begin(func(r *leaseclient.BeginRequest) { r.Commits[1].ID = r.Commits[0].ID })},
		{"kind", begin(func(r *leaseclient.BeginRequest) { r.Commits[1].Kind = "x" })},
		{"target", begin(func(r *leaseclient.BeginRequest) { r.Commits[1].Target = long })},

		{"mode", claim(func(r *leaseclient.ClaimRequest) { r.Mode = "x" })},
		{"claimer", claim(func(r *leaseclient.ClaimRequest) { r.Claimer = "" })},
		{"ids", claim(func(r *leaseclient.ClaimRequest) { r.IDs = nil })},
		{"ids", claim(func(r *leaseclient.ClaimRequest) { r.Mode = leaseclient.ClaimSweep })},
		{"deadline_at", claim(func(r *leaseclient.ClaimRequest) { r.Deadline = time.Time{} })},

		{"endings", end()},
		{"commit_id", end(leaseclient.Ending{Outcome: leaseclient.OutcomeConfirmed})},
		{"outcome", end(leaseclient.Ending{ID: "commit_1", Outcome: leaseclient.OutcomeUnknown})},
		{"outcome", end(leaseclient.Ending{ID: "commit_1"})},

		{"after", errorOf(s.Aside(ctx, 0, "x", 1))},
		{"ids", errorOf(s.Quarantined(ctx, l.LockKey, make([]string, leaseclient.MaxQuarantineIDs+1)...))},
		{"ids", errorOf(s.Unquarantine(ctx, l.LockKey, make([]string, leaseclient.MaxQuarantineIDs+1)...))},

		{"shards", errorOf(s.Init(ctx, InitOptions{Shards: MaxShards + 1}))},
		{"epoch", errorOf(s.Init(ctx, InitOptions{Epoch: leaseclient.MaxEpoch + 1}))},
		{"shards", errorOf(s.StartRecovery(ctx, 0, 1))},
		{"lock_key", raise("x")},
		{"lock_key", raise(testIdentity("b").LockKey())},
		{"epoch", started.Finish(ctx, leaseclient.MaxEpoch+1)},
	} {
		e, ok := errors.AsType[*leaseclient.InvalidError](tc.err)
		if assert.True(t, ok, "want an InvalidError: %s: %v", tc.field, tc.err) {
			assert.Equal(t, tc.field, e.Field, "%v", tc.err)
			assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(tc.err), "%s: %v", tc.field, tc.err)
		}
	}
}

func TestInvalidOptionsAreRefusedWithoutLeakingSecrets(t *testing.T) {
	t.Parallel()
	const secret = "hunter2"
	for _, o := range []Options{
		{Namespace: "Upper"}, {Namespace: "a}b"}, {Namespace: strings.Repeat("a", 65)},
		{Bound: time.Nanosecond}, {ClaimTime: -1}, {MaxEntries: -1}, {MaxBytes: -1}, {MaxQuarantined: -1},
		{URL: "http://x:" + secret + "@127.0.0.1:1"}, {URL: "valkey://x:" + secret + "@127.0.0.1:1/\x7f"}, {URL: "valkey://x:" + secret + "@127.0.0.1:1/3"},
		{TLS: &tls.Config{}},
	} {
		if o.URL == "" {
			o.URL = "valkey://x:" + secret + "@127.0.0.1:1"
		}
		if _, err := Open(o); assert.Error(t, err, "%+v", o) {
			assert.NotContains(t, err.Error(), secret, "%+v: %v", o, err)
		}
	}
}

func TestClosedStoreDoesNothing(t *testing.T) {
	t.Parallel()
	w := newPopulatedLock(t)
	before := w.digests(t)
	w.Store = w.newSecondStore(t)
	w.Close()
	for name, op := range ops {
		err := op.run(t, w)
		assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%s: %v", name, err)
	}
	for name, run := range upkeep {
		err := run(t.Context(), w)
		if name != "prove" {
			assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%s: %v", name, err)
		}
	}
	if !maps.Equal(w.digests(t), before) {
		t.Error("something was changed")
	}
}
