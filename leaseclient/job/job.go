// Package job names a job's lease in its writes, and cancels the job when that lease is lost. It is for workers behind a
// sidecar, and imports only the standard library.
//
//	ctx, done := job.Context(ctx, delivery.Headers)
//	err := work(ctx)
//	done()
//
// Give CouchDB's client a [Transport], and each message its [Headers]. A job without a lease (no sidecar, observe mode, no
// key) names nothing, and is never cancelled.
//
// The first lease starts a listener on the socket FENCERIDER_EVENTS_SOCKET, which runs until the process exits. If it cannot
// listen, it warns once through [log/slog]. Jobs then go on, and still name their leases.
package job

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"sync"
)

// Names of the lease in a delivery, a published message and a request.
const (
	jobHeader     = "x-fencerider-job-lease"
	messageHeader = "x-fencerider-lease"
	requestHeader = "Fencerider-Lease"
)

// ErrLeaseLost is the [context.Cause] of a job that has lost its lease.
var ErrLeaseLost = errors.New("the job has lost its lease")

type leaseKey struct{}

// Context returns the context of a delivery with these headers. It is already cancelled if the lease is known to be lost.
// Call done when the work has stopped, and then acknowledge or reject the delivery.
func Context(parent context.Context, headers map[string]any) (ctx context.Context, done func()) {
	lease, _ := headers[jobHeader].(string)
	return begin(parent, &run{lease: lease, kind: delivered})
}

// LeaseContext is [Context] for a lease that has not come with a message: FENCERIDER_LEASE_ID, or one from the control socket.
// It also ends when that lease is released. An empty id means no lease.
func LeaseContext(parent context.Context, leaseID string) (ctx context.Context, done func()) {
	return begin(parent, &run{lease: leaseID, kind: own})
}

func begin(parent context.Context, r *run) (context.Context, func()) {
	// An empty lease is stored too, so that a job never inherits the lease of another one.
	ctx, cancel := context.WithCancelCause(context.WithValue(parent, leaseKey{}, r.lease))
	if r.lease == "" {
		return ctx, func() { cancel(nil) }
	}
	r.cancel = cancel
	l := processListener()
	l.watch(r)
	return ctx, sync.OnceFunc(func() {
		cancel(nil)
		l.forget(r)
	})
}

func leaseOf(ctx context.Context) string {
	lease, _ := ctx.Value(leaseKey{}).(string)
	return lease
}

// Headers returns a copy of a message's headers that names the lease of ctx, and no other. headers may be nil.
func Headers(ctx context.Context, headers map[string]any) map[string]any {
	named := make(map[string]any, len(headers)+1)
	maps.Copy(named, headers)
	delete(named, messageHeader)
	if lease := leaseOf(ctx); lease != "" {
		named[messageHeader] = lease
	}
	return named
}

// Transport names the lease of each request's context, so all jobs can share one client. Use it only for CouchDB.
type Transport struct {
	// Base sends the requests. The default is [http.DefaultTransport].
	Base http.RoundTripper
}

// RoundTrip implements [http.RoundTripper].
func (t Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if lease := leaseOf(r.Context()); lease != "" {
		r = r.Clone(r.Context())
		r.Header.Set(requestHeader, lease)
	}
	if t.Base == nil {
		return http.DefaultTransport.RoundTrip(r)
	}
	return t.Base.RoundTrip(r)
}
