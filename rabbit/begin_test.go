package rabbit

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// withJobs returns a connection in confirm mode whose worker holds the leases of x and y, and may have a job at the worker.
func withJobs(t *testing.T, gate *fencetest.Gate, working bool, timeout time.Duration) *dialogue {
	return newScripted(t, script{
		policy: rabbitPolicy(t, "{refusal: nack, rules: ["+byRoutingKey+"]}"), leases: leasesOf("x", "y"), gate: gate,
		options: func(o *Options) { o.Jobs, o.Timeout = &otherJobs{working: working}, timeout },
	}).confirming()
}

// The stamps of the scripted gate give a message five seconds.
func TestMessageOfAJobIsAcceptedAgainIfLessThanATenthOfItsTimeIsLeft(t *testing.T) {
	t.Parallel()
	gate := &fencetest.Gate{Bound: 499 * time.Millisecond}
	gate.Delay = func(context.Context, leaseclient.Ref) {
		if len(gate.Begun()) > 0 {
			gate.Bound = 40 * time.Second
		}
	}
	assert.Equal(t, "broker basic.publish 1", withJobs(t, gate, true, patience).sends(message("x")).String())
	if begun := gate.Begun(); assert.Len(t, begun, 2) {
		assert.False(t, begun[1][0].Once, "the store need not look for the first attempt")
	}
}

func TestMessageOfAJobIsRefusedIfTheStoreKeepsAcceptingItTooLate(t *testing.T) {
	t.Parallel()
	gate := &fencetest.Gate{Bound: -1}
	assert.Equal(t, "worker basic.nack 1 1", withJobs(t, gate, true, 2*lateRetryPause).sends(message("x")).String())
	missing, _ := gate.Open()
	assert.Empty(t, missing, "open commits")
}

func TestBeginTimeoutIsRetriedOnlyForAJobAtTheWorker(t *testing.T) {
	t.Parallel()
	for working, want := range map[bool]string{true: "broker basic.publish 1", false: "worker basic.nack 1 1"} {
		var refused atomic.Bool
		gate := &fencetest.Gate{Refuse: func(leaseclient.Ref, []leaseclient.Commit) error {
			if refused.Swap(true) {
				return nil
			}
			return &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin"}
		}}
		assert.Equal(t, want, withJobs(t, gate, working, patience).sends(message("x")).String(), "with a job at the worker: %v", working)
	}
}

// The message for x is accepted at once, but must follow that for y. The Begin for y takes longer than x has.
func TestSlowLockFailsNoMessageOfAJob(t *testing.T) {
	t.Parallel()
	gate := &fencetest.Gate{Bound: 200 * time.Millisecond}
	gate.Delay = func(ctx context.Context, ref leaseclient.Ref) {
		if ref.Identity.TargetID == "x" {
			return
		}
		leasetest.Eventually(t, "the message for x is withdrawn", func() bool {
			missing, _ := gate.Open()
			return len(gate.Begun()) > 0 && len(missing) == 0 || ctx.Err() != nil
		})
		gate.Bound = time.Hour
	}
	got := withJobs(t, gate, true, 2*patience).sends(message("y"), message("x"))
	assert.Equal(t, "broker basic.publish 1, broker basic.publish 1", got.String())
	assert.Len(t, gate.Begun(), 3)
}

func TestReusedMessageIDFailsNoOtherMessageOfItsBatch(t *testing.T) {
	t.Parallel()
	idempotent := func(body, id string) []byte {
		return messageFrames("x", body, wire.AppendTextField(nil, headerIdempotent, "true"), id)
	}
	for name, c := range map[string]struct {
		refusal error
		second  string
	}{
		"twice in the batch":   {second: "first"},
		"with another body":    {&leaseclient.Error{Code: leaseclient.CodeIdempotencyConflict}, "second"},
		"on its way elsewhere": {&leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Err: &leaseclient.InFlightError{}}, "second"},
	} {
		gate := &fencetest.Gate{Refuse: func(_ leaseclient.Ref, commits []leaseclient.Commit) error {
			if slices.ContainsFunc(commits, func(cm leaseclient.Commit) bool { return bytes.Contains(cm.Effect, []byte("reused")) }) {
				return c.refusal
			}
			return nil
		}}
		d := withJobs(t, gate, false, patience)
		got := d.sends(idempotent("one", "first"), idempotent("reused", c.second), idempotent("three", "third"))
		assert.Equal(t, "broker basic.publish 1, broker basic.publish 1, worker basic.nack 1 2", got.String(), name)
	}
}

func TestMessagesOfOneLeaseShareABeginAndItsRefusal(t *testing.T) {
	t.Parallel()
	var begins atomic.Int64
	gate := &fencetest.Gate{Refuse: func(leaseclient.Ref, []leaseclient.Commit) error {
		begins.Add(1)
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
	}}
	got := withJobs(t, gate, false, patience).sends(message("x"), message("y"), message("x"))
	assert.Equal(t, "worker basic.nack 1 1, worker basic.nack 1 2, worker basic.nack 1 3", got.String())
	assert.EqualValues(t, 2, begins.Load(), "Begins")
}

func TestOnlyMessagesThatAreStillToBeSentLimitTheWaitForAnotherLock(t *testing.T) {
	t.Parallel()
	b := &batch{}
	add := func(g group, left time.Duration, prior leaseclient.Outcome) {
		g.indexes = []int{len(b.admissions)}
		b.groups = append(b.groups, &g)
		b.admissions = append(b.admissions, admission{accepted: fence.NewAccepted(leaseclient.Commit{}, fence.Stamp{}, stoppedClock{}, left, prior)})
	}
	add(group{done: true}, time.Second, "")
	add(group{done: true, left: 1, withdrawn: true}, time.Second, "")
	add(group{done: true, left: 1}, time.Second, leaseclient.OutcomeConfirmed)
	_, limited := b.tightestDeadline()
	assert.False(t, limited, "a message that was sent, withdrawn or confirmed before limits the wait")
	for _, left := range []time.Duration{4 * time.Second, 2 * time.Second, 3 * time.Second} {
		add(group{done: true, left: 1}, left, "")
	}
	least, _ := b.tightestDeadline()
	assert.Equal(t, 2*time.Second, least)
}

// busyPool has every lease held by somebody else, who releases it if the sidecar waits.
type busyPool struct{ asked chan string }

func (p busyPool) Acquire(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	if p.asked <- fmt.Sprint(r.Identity.TargetID, " waits: ", !r.NoWait); r.NoWait {
		return nil, &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "acquire", Err: fence.ErrBusy}
	}
	return freePool{}.Acquire(ctx, r)
}

// Two sidecars that each hold one lease and wait for the other would deadlock.
func TestMessageWaitsForItsLeaseOnlyAfterEarlierOnesHaveReleasedTheirs(t *testing.T) {
	t.Parallel()
	pool := busyPool{make(chan string, 10)}
	d := newScripted(t, script{
		policy:  rabbitPolicy(t, `{rules: [{exchange: "", identity: {target_id: "{routing_key}"}, acquire: on_write}]}`),
		options: func(o *Options) { o.Pool, o.Timeout = pool, patience },
	}).confirming()
	require.Equal(t, "broker basic.publish 1, broker basic.publish 1", d.sends(message("x"), message("y")).String())
	require.Len(t, pool.asked, 3)
	assert.Equal(t, []string{"x waits: true", "y waits: false", "y waits: true"}, []string{<-pool.asked, <-pool.asked, <-pool.asked})
}
