package outage

import (
	"sync"
	"time"
)

// Severity says how far the servers can explain that a run has failed. A higher value explains more.
type Severity uint8

const (
	// Healthy means that the servers have responded.
	Healthy Severity = iota
	// Degraded means that a server has failed on a request, or is slow with one. The request itself may be the cause.
	Degraded
	// Down means that a server was unreachable, or has not taken a request.
	Down
)

const (
	// slowRequest is how long a request must be open to count as trouble.
	slowRequest = time.Second
	// SlowCall is how long the lease store or RabbitMQ may take for a write before they count as down. Unlike a query of CouchDB,
	// no write is slow by itself.
	SlowCall = 500 * time.Millisecond
)

// Health has the signs of trouble that one sidecar has seen. It is safe for concurrent use, and its zero value has no signs.
type Health struct {
	mu sync.Mutex
	// latest has the time of the latest sign of each kind.
	latest [Down + 1]time.Time
	// openOutages counts the outages that have not ended.
	openOutages int
	open        map[*Request]struct{}
	// lastResponse is when the latest response has begun.
	lastResponse time.Time
}

// Record records a sign of trouble.
func (h *Health) Record(t Severity) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.latest[t] = time.Now()
}

// BeginOutage records that a server is down, until end is called.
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

// Request is a request of the worker that its server has not completed.
type Request struct {
	health *Health
	began  time.Time
}

// BeginRequest records a request. The caller must call [Request.End].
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

// RecordResponse records that the response to a request begins.
func (r *Request) RecordResponse() {
	r.health.mu.Lock()
	defer r.health.mu.Unlock()
	r.health.lastResponse = time.Now()
}

// End records that a request does not wait any longer, and the trouble that it has met. It may be called again.
func (r *Request) End(t Severity) {
	s := r.health
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, r)
	if t != Healthy {
		s.latest[t] = time.Now()
	}
}

// endCall is [Request.End] for a call to the lease store. Its client hides a short outage by connecting again.
func (r *Request) endCall() {
	if time.Since(r.began) >= SlowCall {
		r.End(Down)
		return
	}
	r.End(Healthy)
}

// WorstSince returns the worst trouble since a run has begun. No request tells its run, so the trouble of one applies to all runs.
func (h *Health) WorstSince(began time.Time) Severity {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.openOutages > 0 || !h.latest[Down].Before(began) {
		return Down
	}
	if !h.latest[Degraded].Before(began) {
		return Degraded
	}
	// A worker can give up on a request without closing its connection. Its later runs may then wait for that connection, and
	// send no request of their own.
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
