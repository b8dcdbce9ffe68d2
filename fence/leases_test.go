package fence_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// pool is a [fence.LeasePool] that says what it was asked.
type pool struct {
	asked []leaseclient.Identity
	err   error
	fence.Handle
}

func (l *pool) Acquire(_ context.Context, r fence.PoolRequest) (fence.Handle, error) {
	l.asked = append(l.asked, r.Identity)
	if l.err != nil {
		return nil, l.err
	}
	return l, nil
}

func (*pool) Ref() leaseclient.Ref { return leaseclient.Ref{} }
func (*pool) Release(fence.Linger) {}

func TestLeasesOfOneWorker(t *testing.T) {
	x, y := fencetest.Ref("x", 1), fencetest.Ref("y", 2)
	all := &fencetest.Leases{Refs: []leaseclient.Ref{x, y}}
	mine := fence.Restrict(all, func(id leaseclient.Identity) bool { return id == x.Identity })
	ref, ok := mine.Held(x.Identity)
	assert.True(t, ok, "the own lease is not found by its identity: %+v", ref)
	assert.Equal(t, x, ref)
	if _, ok := mine.Held(y.Identity); ok {
		t.Error("another worker's lease is held")
	}
	ref, ok = mine.ByID(x.LeaseID)
	assert.True(t, ok, "the own lease is not found by its id: %+v", ref)
	assert.Equal(t, x, ref)
	for _, id := range []string{y.LeaseID, "lease_none"} {
		if _, ok := mine.ByID(id); ok {
			t.Errorf("%s is this worker's", id)
		}
	}
	ref, n := mine.Single(nil)
	assert.Equal(t, 1, n, "%+v", ref)
	assert.Equal(t, x, ref)
	if _, n := mine.Single(func(id leaseclient.Identity) bool { return id == y.Identity }); n != 0 {
		t.Errorf("%d leases", n)
	}
	decision := func(id leaseclient.Identity, onWrite bool) policy.Decision {
		return policy.Decision{Verdict: policy.Fenced, Identity: id, OnWrite: onWrite}
	}
	if ref, err := fence.Choose(mine, decision(x.Identity, false), ""); assert.NoError(t, err) {
		assert.Equal(t, x, ref)
	}
	if ref, err := fence.Choose(mine, policy.Decision{Verdict: policy.SingleLease}, ""); assert.NoError(t, err) {
		assert.Equal(t, x, ref)
	}
	for _, named := range []string{"", y.LeaseID} {
		_, err := fence.Choose(mine, decision(y.Identity, false), named)
		if assert.Equal(t, leaseclient.CodeAccessDenied, leaseclient.CodeOf(err), "%q: %v", named, err) {
			assert.Equal(t, y.Identity, fence.ResultOf(err).Ref.Identity, "%q: %v", named, err)
		}
	}
	// What a worker may not use is not acquired for it either.
	l := &pool{}
	if _, done, err := fence.ChooseOrAcquire(t.Context(), mine, l, decision(y.Identity, true), "", false); leaseclient.CodeOf(err) != leaseclient.CodeAccessDenied || done == nil || len(l.asked) != 0 {
		t.Errorf("%v, asked for %v", err, l.asked)
	}
	if _, done, err := fence.ChooseOrAcquire(t.Context(), mine, l, decision(x.Identity, true), "", false); err != nil || len(l.asked) != 1 {
		t.Errorf("%v, asked for %v", err, l.asked)
	} else {
		done()
	}
	// A lease that is named is the worker's own business.
	if ref, _, err := fence.ChooseOrAcquire(t.Context(), mine, l, decision(x.Identity, true), x.LeaseID, false); err != nil || ref != x || len(l.asked) != 1 {
		t.Errorf("%+v %v, asked for %v", ref, err, l.asked)
	}
	l.err = &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "lend"}
	_, _, err := fence.ChooseOrAcquire(t.Context(), mine, l, decision(x.Identity, true), "", false)
	v := fence.ResultOf(err)
	assert.Equal(t, leaseclient.CodeConflict, v.Code, "%+v", v)
	assert.Equal(t, x.Identity, v.Ref.Identity, "%+v", v)
}

// TestChoose has a worker that may use every lease but one. What may come back after a crash is
// neither lost nor passed over: it is to be tried again.
func TestChoose(t *testing.T) {
	refs := func(names string) (out []leaseclient.Ref) {
		for _, name := range strings.Fields(names) {
			out = append(out, fencetest.Ref(name, 1))
		}
		return out
	}
	const lost, later, several, mismatch, denied = leaseclient.CodeLost, leaseclient.CodeUnavailable, leaseclient.CodePolicyDenied, leaseclient.CodeLockMismatch, leaseclient.CodeAccessDenied
	for _, tc := range []struct {
		held, before string
		// needs is what the policy asks for, empty for the single lease, and named the lease that
		// the worker names.
		needs, named string
		want         leaseclient.Code
	}{
		{held: "x y", needs: "x"},
		{held: "x y", needs: "x", named: "x"},
		{held: "x y", needs: "x", named: "y", want: mismatch},
		{held: "x y", needs: "x", named: "z", want: lost},
		{held: "x", needs: "y", want: lost},
		{held: "x", before: "y", needs: "y", want: later},
		{held: "x", before: "y", needs: "y", named: "y", want: later},
		{held: "x", before: "y", needs: "z", want: lost},
		{held: "others", needs: "others", want: denied},
		{held: "x"},
		{held: "x others"},
		{held: "x y", want: several},
		{held: "x y", named: "y"},
		{held: "x", named: "others", want: lost},
		{held: "x", before: "y", named: "y", want: later},
		{held: "x", before: "y", want: later}, // then there are two
		{held: "x", before: "others"},
		{before: "x", want: later},
		{want: lost},
	} {
		l := fence.Restrict(&fencetest.Leases{Refs: refs(tc.held), Resumable: refs(tc.before)}, func(id leaseclient.Identity) bool { return id.TargetID != "others" })
		d, right := policy.Decision{Verdict: policy.SingleLease}, "x"
		if tc.needs != "" {
			d = policy.Decision{Verdict: policy.Fenced, Identity: fencetest.Ref(tc.needs, 1).Identity}
		}
		named := ""
		if tc.named != "" {
			named, right = fencetest.Ref(tc.named, 1).LeaseID, tc.named
		}
		ref, err := fence.Choose(l, d, named)
		if assert.Equal(t, tc.want, leaseclient.CodeOf(err), "%+v: %+v %v", tc, ref, err) {
			assert.Equal(t, ref == fencetest.Ref(right, 1), err == nil, "%+v: %+v %v", tc, ref, err)
		}
	}
	for _, v := range []policy.Verdict{policy.Deny, policy.Off, policy.Pass} {
		if _, err := fence.Choose(&fencetest.Leases{Refs: refs("x")}, policy.Decision{Verdict: v}, ""); leaseclient.CodeOf(err) != leaseclient.CodePolicyDenied {
			t.Errorf("verdict %d: %v", v, err)
		}
	}
}

func TestCoordinatorRefusesInvalidOptionsAndAnEmptyBegin(t *testing.T) {
	if _, err := fence.New(fence.Options{}); err == nil {
		t.Error("it works without a log")
	}
	log := struct{ leaseclient.CommitLog }{}
	if _, err := fence.New(fence.Options{Log: log, Bound: -time.Second}); err == nil {
		t.Error("it works with a negative bound")
	} else if e, ok := errors.AsType[*leaseclient.InvalidError](err); !ok || e.Field != "arrival_bound" {
		t.Errorf("the error does not name arrival_bound: %v", err)
	}
	c, err := fence.New(fence.Options{Log: log})
	require.NoError(t, err)
	if _, err := c.Begin(t.Context(), fencetest.Ref("x", 1), nil); leaseclient.CodeOf(leaseclient.AsError(err)) != leaseclient.CodeInvalid {
		t.Errorf("a Begin of nothing: %v", err)
	}
	if n := c.Open(); n != 0 {
		t.Errorf("%d commits are open", n)
	}
	// What needs no settling is settled.
	assert.Empty(t, c.Abandon().Wait(t.Context()))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	// One that has ended before is answered by its outcome, and not settled.
	ended := fence.NewAccepted(leaseclient.Commit{ID: "c"}, fence.Stamp{LockKey: "k"}, leaseclient.SystemClock(), 0, leaseclient.OutcomeRefused)
	c.End(ended, leaseclient.OutcomeConfirmed)
	if got := c.Abandon(ended).Wait(t.Context()); assert.Len(t, got, 1) {
		assert.Equal(t, leaseclient.OutcomeRefused, got[0], "%v", got)
	}
	assert.NoError(t, c.Run(ctx))
	// What is given back when everything has ended is left to others, and nobody waits.
	late := fence.NewAccepted(leaseclient.Commit{ID: "late"}, fence.Stamp{LockKey: "k"}, leaseclient.SystemClock(), 0, "")
	for _, want := range []leaseclient.Outcome{leaseclient.OutcomeUnknown, leaseclient.OutcomeUnknown} {
		if got := c.Abandon(late).Wait(t.Context()); assert.Len(t, got, 1) {
			assert.Equal(t, want, got[0], "%v", got)
		}
	}
}

// jobsAtWorker is a table whose worker has a job at the worker under each lease.
type jobsAtWorker struct{ fencetest.Leases }

func (l *jobsAtWorker) RecordWriteAtWorker(_ string, fits func(leaseclient.Identity) bool) []leaseclient.Ref {
	return slices.DeleteFunc(slices.Clone(l.Refs), func(r leaseclient.Ref) bool { return !fits(r.Identity) })
}

func TestWriteUsesLeaseOfOnlyJobAtWorker(t *testing.T) {
	x, y := fencetest.Ref("x", 1), fencetest.Ref("y", 2)
	all := &jobsAtWorker{fencetest.Leases{Refs: []leaseclient.Ref{x, y}}}
	d := policy.Decision{Verdict: policy.AtWorker}
	mine := fence.Restrict(all, func(id leaseclient.Identity) bool { return id == y.Identity })
	ref, err := fence.Choose(mine, d, "")
	require.NoError(t, err)
	assert.Equal(t, y, ref)
	assert.Nil(t, fence.RestrictionOf(all))
	assert.False(t, fence.RestrictionOf(mine)(x.Identity), "the worker may use the lease of another one")

	_, err = fence.Choose(all, d, "")
	assert.ErrorContains(t, err, "jobs for several keys")
	_, err = fence.Choose(&jobsAtWorker{}, d, "")
	assert.ErrorContains(t, err, "no unacknowledged job")
}

func TestOnlyWriteWithKeyAndWithoutLeaseIDAcquiresLease(t *testing.T) {
	onWrite := policy.Decision{Verdict: policy.Fenced, OnWrite: true}
	assert.True(t, fence.Acquires(&fencetest.Leases{}, &pool{}, onWrite, ""))
	assert.False(t, fence.Acquires(&fencetest.Leases{}, nil, onWrite, ""), "without a pool")
	assert.False(t, fence.Acquires(&fencetest.Leases{}, &pool{}, onWrite, "lease"), "with a named lease")
	assert.False(t, fence.Acquires(&fencetest.Leases{}, &pool{}, policy.Decision{Verdict: policy.Fenced}, ""), "without acquire: on_write")
	assert.False(t, fence.Acquires(&fencetest.Leases{}, &pool{}, policy.Decision{Verdict: policy.Deny, OnWrite: true}, ""), "denied")
}
