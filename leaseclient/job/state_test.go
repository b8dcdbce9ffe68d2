package job

import (
	"context"
	"fmt"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func ExampleTestLease() {
	lease := NewTestLease(7)
	ctx, done := Context(context.Background(), lease.Headers)
	defer done()

	lease.Lose("revoked")

	token, _ := Token(ctx)
	fmt.Println(token, Lost(ctx), Reason(ctx), context.Cause(ctx))
	// Output: 7 true revoked the job has lost its lease
}

func TestJobKeepsItsFirstReasonAlsoIfItsContextHasEndedBefore(t *testing.T) {
	lease := NewTestLease(1<<63 + 1)
	parent, cancel := context.WithCancel(t.Context())
	ctx, done := LeaseContext(parent, lease.ID)
	defer done()
	cancel()
	assert.False(t, Lost(ctx))

	lease.Lose("revoked")
	lease.Lose("expired")
	late, done := Context(t.Context(), lease.Headers)
	defer done()

	for _, ctx := range []context.Context{ctx, late} {
		token, _ := Token(ctx)
		assert.Equal(t, uint64(1<<63+1), token)
		assert.Equal(t, lease.ID, Lease(ctx))
		assert.Equal(t, "revoked", Reason(ctx))
	}
}

func TestContextWithoutALeaseHasNoState(t *testing.T) {
	leased, done := Context(t.Context(), NewTestLease(1).Headers)
	defer done()
	keyless, done := Context(leased, map[string]any{tokenHeader: "3"})
	defer done()

	for _, ctx := range []context.Context{t.Context(), keyless} {
		_, ok := Token(ctx)
		assert.False(t, ok)
		assert.Empty(t, Lease(ctx))
		assert.False(t, Lost(ctx))
		OnLost(ctx, func() { t.Error("a job without a lease is lost") })()
	}
}

func TestTokenOfAWorkerLeaseWaitsForItsEvent(t *testing.T) {
	l := testListener()
	synctest.Test(t, func(t *testing.T) {
		lease := leaseView{ID: testPrefix + "late", Token: 4}
		ctx, r := newAttempt(t.Context(), lease.ID, workerLease)
		_, ok := Token(ctx)
		assert.False(t, ok)

		time.AfterFunc(snapshotWait/2, func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.attempts[lease.ID] = map[*attempt]bool{r: true}
			l.markHeld(lease)
			delete(l.attempts, lease.ID)
		})

		token, _ := Token(ctx)
		assert.Equal(t, lease.Token, token)
	})
}

func TestCallbacksRunOnceAtTheLossAndDoneWaitsForThem(t *testing.T) {
	lease := NewTestLease(1)
	ctx, done := Context(t.Context(), lease.Headers)
	var calls atomic.Int32
	OnLost(ctx, func() { calls.Add(1) })
	OnLost(ctx, func() { panic("of the worker") })
	assert.True(t, OnLost(ctx, func() { t.Error("a stopped callback runs") })())

	lease.Lose("revoked")
	lease.Lose("revoked")
	assert.False(t, OnLost(ctx, func() { calls.Add(10) })())
	done()

	assert.EqualValues(t, 11, calls.Load())
}

func TestNoCallbackRunsAfterTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, r := newAttempt(t.Context(), "a", deliveryLease)
		OnLost(ctx, func() { t.Error("an early callback runs") })

		r.end()
		r.markStale("revoked")
		OnLost(ctx, func() { t.Error("a late callback runs") })
		synctest.Wait()
	})
}

func TestStaleAttemptLeavesItsHeadersUnchanged(t *testing.T) {
	lease := NewTestLease(1)
	asDelivered := maps.Clone(lease.Headers)
	_, done := Context(t.Context(), lease.Headers)

	lease.Lose("revoked")
	done()

	assert.Equal(t, asDelivered, lease.Headers)
}

func TestSilenceCancelsAnAttemptOnceItsLeaseMustHaveExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newListener()
		sidecar, conn := net.Pipe()
		defer sidecar.Close()
		go func() { _ = l.read(conn) }()
		says := func(line string) { fmt.Fprintln(sidecar, line); synctest.Wait() }
		passes := func(d time.Duration) { time.Sleep(d); synctest.Wait() }
		says(`{"event":"snapshot","leases":[{"lease_id":"short","ttl_ms":10000},{"lease_id":"long","ttl_ms":60000}]}`)
		short, _ := watchAttempt(l, "short", deliveryLease)
		long, _ := watchAttempt(l, "long", workerLease)
		unheard, _ := watchAttempt(l, "unheard", deliveryLease)
		acknowledged, _ := watchAttempt(l, "acknowledged", deliveryLease)
		says(`{"event":"lease_released","lease":{"lease_id":"acknowledged"}}`)

		for range 10 {
			passes(15 * time.Second)
			says(`{"event":"heartbeat"}`)
		}
		assert.NoError(t, short.Err())

		passes(16 * time.Second)
		buffered, _ := watchAttempt(l, "short", deliveryLease)
		assert.Equal(t, "sidecar_silent", Reason(short))
		assert.Equal(t, "sidecar_silent", Reason(buffered))
		assert.NoError(t, long.Err())

		passes(50 * time.Second)
		assert.ErrorIs(t, context.Cause(long), ErrLeaseLost)
		assert.NoError(t, unheard.Err())

		passes(240 * time.Second)
		assert.ErrorIs(t, context.Cause(unheard), ErrLeaseLost)
		assert.NoError(t, acknowledged.Err())

		says(`{"event":"heartbeat"}`)
		survivor, _ := watchAttempt(l, "short", deliveryLease)
		assert.NoError(t, survivor.Err())
	})
}

// pausedConn returns from its first read only after a pause of the worker, and has a line waiting then.
type pausedConn struct {
	net.Conn
	pause sync.Once
}

func (c *pausedConn) Read(p []byte) (int, error) {
	c.pause.Do(func() { time.Sleep(time.Hour) })
	return c.Conn.Read(p)
}

func TestWorkerPauseDoesNotCountAsSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newListener()
		l.handle(event{Event: "lease_acquired", Lease: leaseView{ID: "a", TTLMillis: 1000}})
		ctx, _ := watchAttempt(l, "a", deliveryLease)
		sidecar, conn := net.Pipe()
		go func() {
			defer sidecar.Close()
			fmt.Fprintln(sidecar, `{"event":"heartbeat"}`)
		}()

		assert.NoError(t, l.read(&pausedConn{Conn: conn}))
		assert.NoError(t, ctx.Err())
	})
}
