package rabbit

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// storeOutage is a connection without confirms whose worker holds the leases of x, y and z. The lease store refuses the commits of x
// with a code, until the outage is over.
type storeOutage struct {
	*dialogue
	jobs *otherJobs
	// cause is wrapped by the refusals.
	cause error
	// refusals counts the refused Begins.
	refusals        atomic.Int64
	over, leaseLost atomic.Bool
}

func newOutage(t *testing.T, code leaseclient.Code, more ...func(*Options)) *storeOutage {
	o := &storeOutage{jobs: &otherJobs{}}
	gate := &fencetest.Gate{Refuse: func(ref leaseclient.Ref, _ []leaseclient.Commit) error {
		if ref.Identity.TargetID != "x" || o.over.Load() {
			return nil
		}
		o.refusals.Add(1)
		return &leaseclient.Error{Code: code, Op: "begin", Err: o.cause}
	}}
	o.jobs.blockIfLost = func(ref leaseclient.Ref) bool { return ref.Identity.TargetID == "x" && o.leaseLost.Load() }
	o.dialogue = newScripted(t, script{
		policy: rabbitPolicy(t, `{rules: [{exchange: "", routing_key: free, fence: off}, `+byRoutingKey+"]}"),
		leases: leasesOf("x", "y", "z"), gate: gate,
		options: func(options *Options) {
			options.Jobs = o.jobs
			for _, set := range more {
				set(options)
			}
		},
	}).opened()
	return o
}

// holdsMessages sends messages of which the first is for x, and returns when the store has refused that one twice.
func (o *storeOutage) holdsMessages(frames ...[]byte) {
	o.worker.put(frames...)
	leasetest.Eventually(o.t, "the Begin is repeated", func() bool { return o.refusals.Load() > 1 })
}

// holdsDocument reports whether a document of a target waits. Its request has ended, which only a document that waits notices.
func (o *storeOutage) holdsDocument(target string) bool {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := o.server.AwaitFireAndForget(ended, []leaseclient.Ref{fencetest.Ref(target, 1)})
	return err != nil
}

// passesDocument returns when a document of a target has passed.
func (o *storeOutage) passesDocument(target string) {
	o.t.Helper()
	ctx, cancel := context.WithTimeout(o.t.Context(), patience)
	defer cancel()
	_, err := o.server.AwaitFireAndForget(ctx, []leaseclient.Ref{fencetest.Ref(target, 1)})
	require.NoError(o.t, err, "the document of %s", target)
}

func TestMessageWithoutAConfirmOutlastsEachTemporaryRefusal(t *testing.T) {
	t.Parallel()
	for _, code := range []leaseclient.Code{
		leaseclient.CodeUnavailable, leaseclient.CodeOutcomeUnknown, leaseclient.CodeDeadlineExceeded, leaseclient.CodeRateLimited,
	} {
		t.Run(string(code), func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, code)
			o.holdsMessages(message("x"), message("y"))

			o.over.Store(true)

			for _, want := range []string{"x", "y"} {
				p, err := wire.ParsePublish(o.broker.until(wire.BasicPublish).Payload())
				require.NoError(t, err)
				assert.Equal(t, want, p.RoutingKey)
			}
			assert.Empty(t, o.jobs.failures())
		})
	}
}

func TestMessageWithoutAConfirmFailsWhenItsLeaseIsLost(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.holdsMessages(message("x"))

	o.leaseLost.Store(true)

	o.worker.until(wire.ChannelClose)
	o.passesDocument("x")
}

func TestMessageWithoutAConfirmGetsAFinalRefusalAtOnce(t *testing.T) {
	t.Parallel()
	for _, code := range []leaseclient.Code{leaseclient.CodeLost, leaseclient.CodeConflict, leaseclient.CodeTooLarge} {
		o := newOutage(t, code)

		assert.Contains(t, o.sends(message("x")).String(), "worker channel.close 1", code)
		assert.EqualValues(t, 1, o.refusals.Load(), code)
	}
}

func TestMessageWithAConfirmGetsItsTemporaryRefusal(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)

	assert.Contains(t, o.sends(selectFrame(1), message("x")).String(), "worker basic.nack 1 1")
}

func TestDocumentWaitsOnlyForTheMessagesOfItsLease(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.holdsMessages(message("x"), message("free"))

	o.worker.put(message("y")) // the loop does not reach this message

	assert.True(t, o.holdsDocument("x"), "the document of x")
	assert.True(t, o.holdsDocument("y"), "the document of y")
	o.passesDocument("z")

	o.over.Store(true)

	o.passesDocument("y")
	assert.Len(t, o.gate.Begun(), 2, "the accepted Begins")
}

// conn returns the only connection.
func (o *storeOutage) conn() (c *conn) {
	o.server.mu.Lock()
	defer o.server.mu.Unlock()
	for c = range o.server.conns {
		break
	}
	return c
}

// sendsAlone returns when a message is read, so that it is a batch of its own.
func (o *storeOutage) sendsAlone(frames []byte) {
	in := o.conn().intake
	before := readBy(in)
	o.worker.put(frames)
	leasetest.Eventually(o.t, "the message is read", func() bool { return readBy(in) > before })
}

// fillsReadAhead sends large messages with a routing key, until the client reader waits for the loop.
func (o *storeOutage) fillsReadAhead(key string) {
	for range readAhead + 1 {
		o.sendsAlone(publishFrames(1, "", key, filler[:100<<10]))
	}
}

func readBy(in *intake) int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.read
}

func TestDocumentOfAnotherLeasePassesManySingleMessages(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.holdsMessages(message("x"))

	for range 200 {
		o.sendsAlone(message("x"))
	}

	o.passesDocument("z")
}

func TestDocumentWaitsForMessagesThatAreNotRead(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.holdsMessages(message("x"))
	o.fillsReadAhead("x")

	o.worker.put(message("z"))

	assert.True(t, o.holdsDocument("z"))

	o.over.Store(true)

	o.passesDocument("z")
	ofZ := func(cm leaseclient.Commit) bool { return cm.Target == " z" }
	assert.True(t, slices.ContainsFunc(slices.Concat(o.gate.Begun()...), ofZ), "the message for z is accepted")
}

func TestDocumentOfAWorkerWithConfirmsWaitsForNoMessage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.sends(selectFrame(1), openFrame(2))
	stalled := make(chan struct{})
	o.gate.Delay = func(context.Context, leaseclient.Ref) { o.refusals.Store(2); <-stalled }
	defer close(stalled)
	o.holdsMessages(message("x"))

	o.passesDocument("x")

	o.fillsReadAhead("x")

	o.passesDocument("x")
}

func TestDocumentStopsWaitingWhenItsLeaseIsLost(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.broker.put(wire.AppendMethod(nil, 0, wire.ConnectionBlocked, []byte{0}))
	o.sends()
	o.worker.put(message("x"))
	require.True(t, o.holdsDocument("x"))

	o.leaseLost.Store(true)

	o.passesDocument("x")
	assert.Zero(t, o.refusals.Load(), "the message still waits for the broker")
}

func TestMessageWithoutAConfirmDoesNotWaitForAnOperator(t *testing.T) {
	t.Parallel()
	for name, cause := range map[string]error{
		"a full quarantine":          leaseclient.ErrQuarantineFull,
		"more than a log ever takes": &leaseclient.LogFullError{},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, leaseclient.CodeRateLimited)
			o.cause = cause

			o.worker.put(message("x"))

			o.worker.until(wire.ChannelClose)
			assert.EqualValues(t, 1, o.refusals.Load())
		})
	}
}

func TestMessageWithoutAConfirmWaitsForRoomInTheLog(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeRateLimited)
	o.cause = &leaseclient.LogFullError{Entries: 1}
	o.holdsMessages(message("x"))

	o.over.Store(true)

	o.broker.until(wire.BasicPublish)
}

// flakyPool answers each request for a lease with the next error that the test sends. nil grants the lease.
type flakyPool struct {
	asked   chan struct{}
	answers chan error
}

func (p flakyPool) Acquire(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	p.asked <- struct{}{}
	if err := <-p.answers; err != nil {
		return nil, err
	}
	return freePool{}.Acquire(ctx, r)
}

func TestStatusShowsTheWholeWaitForABorrowedLease(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		answer error
		end    func(*storeOutage)
	}{
		"the lease is current": {nil, func(o *storeOutage) { o.broker.until(wire.BasicPublish) }},
		"the lease has ended":  {&leaseclient.Error{Code: leaseclient.CodeLost}, func(o *storeOutage) { o.worker.until(wire.ChannelClose) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pool := flakyPool{make(chan struct{}), make(chan error)}
			borrowing := rabbitPolicy(t, `{rules: [{exchange: "", identity: {target_id: y},`+
				` adopt: {lease_id: "lease-{routing_key}", fencing_token: "{routing_key}"}}]}`)
			o := newOutage(t, leaseclient.CodeUnavailable, func(o *Options) {
				o.Pool, o.Policy = pool, func() *policy.Policy { return borrowing }
			})
			o.worker.put(message("1"))
			<-pool.asked
			pool.answers <- &leaseclient.Error{Code: leaseclient.CodeUnavailable}

			<-pool.asked

			assert.Equal(t, 1, o.jobs.shownWaits(), "during the second attempt")

			pool.answers <- c.answer

			c.end(o)
			assert.Zero(t, o.jobs.shownWaits(), "after the answer")
		})
	}
}
