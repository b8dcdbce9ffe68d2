package outage

import (
	"sync"
	"time"
)

// Severity rates how unhealthy the sidecar's upstream servers were during a job's attempt. The
// higher the value, the more likely it is that the servers, and not the job, caused the attempt to
// fail.
type Severity uint8

const (
	// Healthy means that the servers responded normally.
	Healthy Severity = iota
	// Degraded means that a server failed a request or was slow to answer it. The request itself
	// may be to blame.
	Degraded
	// Down means that a server was unreachable or didn't accept a request.
	Down
)

const (
	// slowRequest is how long a request can be in flight before its server counts as [Degraded].
	slowRequest = time.Second
	// SlowCall is how long the lease store or RabbitMQ can take to handle a write before it counts
	// as [Down]. Unlike CouchDB queries, these writes are never inherently slow.
	SlowCall = 500 * time.Millisecond
)

// Health tracks the server failures and slow requests that one sidecar has observed. It is safe for
// concurrent use, and its zero value is ready to use.
type Health struct {
	mu sync.Mutex
	// latest records when a problem of each severity was last observed.
	latest [Down + 1]time.Time
	// openOutages is the number of outages in progress.
	openOutages int
	open        map[*Request]struct{}
	// lastResponse is when a server most recently started responding to any request.
	lastResponse time.Time
}

// Record records that a server problem of the given severity has just been observed.
func (h *Health) Record(t Severity) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.latest[t] = time.Now()
}

// BeginOutage records that a server is down. The outage lasts until the returned function is
// called.
func (h *Health) BeginOutage() (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.openOutages++
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.openOutages--
		h.latest[Down] = time.Now()
	}
}

// Request tracks an in-flight request from the worker to a server.
type Request struct {
	health *Health
	began  time.Time
}

// BeginRequest starts tracking an in-flight request. The caller must call [Request.End].
func (h *Health) BeginRequest() *Request {
	r := &Request{health: h, began: time.Now()}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.open == nil {
		h.open = map[*Request]struct{}{}
	}
	h.open[r] = struct{}{}
	return r
}

// RecordResponse records that the server has started responding to the request.
func (r *Request) RecordResponse() {
	r.health.mu.Lock()
	defer r.health.mu.Unlock()
	r.health.lastResponse = time.Now()
}

// End stops tracking the request, and records the severity of any server problem that it ran into.
// It is safe to call End more than once.
func (r *Request) End(t Severity) {
	s := r.health
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, r)
	if t != Healthy {
		s.latest[t] = time.Now()
	}
}

// endCall is [Request.End] for a call to the lease store. A slow call counts as an outage, because
// the store's client hides short outages by reconnecting.
func (r *Request) endCall() {
	if time.Since(r.began) >= SlowCall {
		r.End(Down)
		return
	}
	r.End(Healthy)
}

// WorstSince returns the most severe server problem observed since began, the start of a job's
// attempt. Requests can't be traced to a specific attempt, so a problem with any request counts for
// all attempts.
func (h *Health) WorstSince(began time.Time) Severity {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.openOutages > 0 || !h.latest[Down].Before(began) {
		return Down
	}
	if !h.latest[Degraded].Before(began) {
		return Degraded
	}
	// Requests from before the attempt count too, if the server has been silent since. A worker can
	// abandon a request without closing the connection, and its later attempts may then block on
	// that connection without sending any request of their own.
	for r := range h.open {
		waited := time.Since(r.began)
		isSlowInRun := !r.began.Before(began) && waited >= slowRequest
		isServerSilent := h.lastResponse.Before(r.began) && waited >= SlowCall
		if isSlowInRun || isServerSilent {
			return Degraded
		}
	}
	return Healthy
}
