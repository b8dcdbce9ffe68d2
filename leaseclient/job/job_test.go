package job

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWritesCarryOnlyTheLeaseIDOfTheirJob(t *testing.T) {
	t.Setenv("FENCERIDER_EVENTS_SOCKET", "")
	leased, done := Context(t.Context(), map[string]any{jobHeader: "a"})
	defer done()
	keyless, done := Context(leased, nil)
	defer done()

	copied := map[string]any{messageHeader: "other", "kept": 1}
	assert.Equal(t, map[string]any{messageHeader: "a", "kept": 1}, Headers(leased, copied))
	assert.Equal(t, map[string]any{"kept": 1}, Headers(keyless, copied))
	assert.Equal(t, "other", copied[messageHeader])

	echo := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Named", r.Header.Get(requestHeader)) }))
	defer echo.Close()
	for want, ctx := range map[string]context.Context{"a": leased, "": keyless} {
		request, err := http.NewRequestWithContext(ctx, http.MethodPut, echo.URL, nil)
		require.NoError(t, err)
		response, err := Transport{}.RoundTrip(request)
		require.NoError(t, err)
		assert.Equal(t, want, response.Header.Get("Named"))
		assert.Empty(t, request.Header, "the caller's request has changed")
	}
}

func watchAttempt(l *listener, lease string, k leaseKind) (context.Context, *attempt) {
	ctx, a := newAttempt(context.Background(), lease, k)
	l.watch(a)
	return ctx, a
}

func TestAbsentSidecarCancelsOnlyTheLeasesItHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newListener()
		l.handle(event{Event: "snapshot", Leases: []leaseView{{ID: "message"}, {ID: "own"}}})
		message, _ := watchAttempt(l, "message", deliveryLease)
		fixed, _ := watchAttempt(l, "own", workerLease)
		unknown, _ := watchAttempt(l, "unknown", deliveryLease)
		listenFor := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			l.listen(ctx, func() (net.Conn, error) { return nil, syscall.ECONNREFUSED })
		}

		listenFor(restartWait - time.Second)
		assert.ErrorIs(t, context.Cause(message), ErrLeaseLost)
		assert.Equal(t, "sidecar_gone", Reason(message))
		assert.NoError(t, fixed.Err())

		listenFor(restartWait + time.Second)
		assert.ErrorIs(t, context.Cause(fixed), ErrLeaseLost)
		assert.NoError(t, unknown.Err())
	})
}

func TestLastAttemptOfASharedLeaseAcknowledgesTheLoss(t *testing.T) {
	l := newListener()
	_, first := watchAttempt(l, "a", deliveryLease)
	_, last := watchAttempt(l, "a", deliveryLease)
	l.handle(event{Event: "lease_lost", Lease: leaseView{ID: "a"}})

	l.forget(first)
	assert.Empty(t, l.unsent)

	l.forget(last)
	require.Len(t, l.unsent, 1)
	assert.Equal(t, request{Ack: "a"}, <-l.unsent)
}

func TestListenerDoesNotGrow(t *testing.T) {
	l := newListener()
	for n := range 2 * maxRemembered {
		lease := leaseView{ID: fmt.Sprint(n)}
		l.handle(event{Event: "lease_acquired", Lease: lease})
		_, r := watchAttempt(l, lease.ID, deliveryLease)
		l.handle(event{Event: "lease_lost", Lease: lease})
		l.forget(r)
	}

	assert.Empty(t, l.attempts)
	assert.Empty(t, l.held)
	assert.Len(t, l.lost, maxRemembered)
}
