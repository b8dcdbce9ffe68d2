// Package job names a job's lease in its writes, and cancels the job when that lease is lost. It is for workers behind a
// sidecar, and imports only the standard library.
//
//	ctx, done := job.Context(ctx, delivery.Headers)
//	err := work(ctx)
//	done()
//	job.ReportError(ctx, err)
//
// Give CouchDB's client a [Transport], and each message its [Headers]. A job without a lease (no sidecar, observe mode, no
// key) names nothing, and is never cancelled.
//
// The first lease starts a listener on the socket FENCERIDER_EVENTS_SOCKET, which runs until the process exits. If it cannot
// listen, it warns once through [log/slog]. Jobs then go on, and still name their leases. A sidecar that stalls tells nobody, so
// the listener cancels a job when the socket has been silent for the lease's TTL and six seconds more.
//
// [Lease], [Token], [Lost], [Reason] and [OnLost] tell about the job of a context. A unit test loses its job with a [TestLease].
package job

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"sync"
)

// Headers of a delivery, a published message and a request.
const (
	jobHeader     = "x-fencerider-job-lease"
	tokenHeader   = "x-fencerider-job-token"
	messageHeader = "x-fencerider-lease"
	requestHeader = "Fencerider-Lease"
)

// ErrLeaseLost is the [context.Cause] of a job that has lost its lease.
var ErrLeaseLost = errors.New("the job has lost its lease")

// Context returns the context of a delivery with these headers. It is already cancelled if the lease is known to be lost.
// Call done when the work has stopped, and then acknowledge or reject the delivery.
//
// The package never writes to headers, since other goroutines may read that map.
func Context(parent context.Context, headers map[string]any) (ctx context.Context, done func()) {
	lease, _ := headers[jobHeader].(string)
	digits, _ := headers[tokenHeader].(string)
	ctx, a := newAttempt(parent, lease, deliveryLease)
	if token, err := strconv.ParseUint(digits, 10, 64); err == nil && lease != "" {
		a.setToken(token)
	}
	return ctx, startAttempt(a)
}

// LeaseContext is [Context] for a lease that has not come with a message: FENCERIDER_LEASE_ID, or one from the control socket.
// It also ends when that lease is released. An empty id means no lease.
func LeaseContext(parent context.Context, leaseID string) (ctx context.Context, done func()) {
	ctx, a := newAttempt(parent, leaseID, workerLease)
	return ctx, startAttempt(a)
}

func startAttempt(a *attempt) (done func()) {
	if a.lease == "" {
		return a.end
	}
	l := listenerOf(a.lease)
	l.watch(a)
	return sync.OnceFunc(func() {
		a.end()
		l.forget(a)
	})
}

// Headers returns a copy of a message's headers that names the lease of ctx, and no other. headers may be nil.
func Headers(ctx context.Context, headers map[string]any) map[string]any {
	withLease := make(map[string]any, len(headers)+1)
	maps.Copy(withLease, headers)
	delete(withLease, messageHeader)
	if lease := Lease(ctx); lease != "" {
		withLease[messageHeader] = lease
	}
	return withLease
}

// Transport names the lease of each request's context, so all jobs can share one client. Use it only for CouchDB.
type Transport struct {
	// Base sends the requests. The default is [http.DefaultTransport].
	Base http.RoundTripper
}

// RoundTrip implements [http.RoundTripper].
func (t Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if lease := Lease(r.Context()); lease != "" {
		r = r.Clone(r.Context())
		r.Header.Set(requestHeader, lease)
	}
	if t.Base == nil {
		return http.DefaultTransport.RoundTrip(r)
	}
	return t.Base.RoundTrip(r)
}
