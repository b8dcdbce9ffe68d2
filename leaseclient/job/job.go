// Package job is the Go client library for workers that run behind a Fencerider sidecar. It adds a
// job's lease ID to the job's writes, and cancels the job's context if the lease is lost. It
// depends only on the standard library.
//
//	ctx, done := job.Context(ctx, delivery.Headers)
//	err := work(ctx)
//	done()
//	job.ReportError(ctx, err)
//
// Use a [Transport] in your CouchDB client, and call [Headers] for each message that you publish. A
// job has no lease if there is no sidecar, if the sidecar is in observe mode, or if the job has no
// key. The package adds no lease ID to such a job's writes, and never cancels its context.
//
// The first job with a lease starts a listener on the sidecar's event socket
// (FENCERIDER_EVENTS_SOCKET), which runs until the process exits. If the listener can't connect, it
// logs one warning through [log/slog]. Jobs still run in that case, and their writes still carry
// the lease ID. A sidecar that hangs can't report lost leases, so the listener also cancels a job's
// context if the socket has been silent for the lease's TTL plus six seconds.
//
// [Lease], [Token], [Lost], [Reason] and [OnLost] report on the lease of the job that a context
// belongs to. In unit tests, use a [TestLease] to simulate losing a lease.
package job

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"sync"
)

// These headers carry lease information. The sidecar sets the first two on deliveries. The worker
// sets messageHeader on the messages that it publishes, and requestHeader on CouchDB requests.
const (
	jobHeader     = "x-fencerider-job-lease"
	tokenHeader   = "x-fencerider-job-token"
	messageHeader = "x-fencerider-lease"
	requestHeader = "Fencerider-Lease"
)

// ErrLeaseLost is the [context.Cause] of a job's context that was cancelled because the job lost
// its lease.
var ErrLeaseLost = errors.New("the job has lost its lease")

// Context returns a context for processing the delivery that has the given AMQP headers. The
// context is cancelled when the job's lease is lost, or immediately if the lease is already known
// to be lost. Call done when the work has stopped, and then acknowledge or reject the delivery.
//
// The package never modifies headers, because other goroutines may be reading the map.
func Context(parent context.Context, headers map[string]any) (ctx context.Context, done func()) {
	lease, _ := headers[jobHeader].(string)
	digits, _ := headers[tokenHeader].(string)
	ctx, a := newAttempt(parent, lease, deliveryLease)
	if token, err := strconv.ParseUint(digits, 10, 64); err == nil && lease != "" {
		a.setToken(token)
	}
	return ctx, startAttempt(a)
}

// LeaseContext is like [Context], but for a lease that didn't arrive with a message, such as the
// lease in FENCERIDER_LEASE_ID or a lease acquired through the control socket. The context is also
// cancelled when the lease is released. If leaseID is empty, the context has no lease.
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

// Headers returns a copy of the given AMQP headers with the lease ID header set to the lease of
// ctx. If ctx has no lease, any existing lease ID header is removed from the copy. headers may be
// nil.
func Headers(ctx context.Context, headers map[string]any) map[string]any {
	withLease := make(map[string]any, len(headers)+1)
	maps.Copy(withLease, headers)
	delete(withLease, messageHeader)
	if lease := Lease(ctx); lease != "" {
		withLease[messageHeader] = lease
	}
	return withLease
}

// Transport is an [http.RoundTripper] that adds the lease ID from each request's context as a
// header, so all jobs can share one HTTP client. Use it only for requests to CouchDB.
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
