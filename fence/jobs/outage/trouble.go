package outage

import (
	"sync"
	"time"
)

// Trouble says how far the servers can explain that a run has failed. A higher value explains more.
type Trouble uint8

const (
	// NoTrouble means that the servers have responded.
	NoTrouble Trouble = iota
	// Unclear means that a server has failed on a request, or is slow with one. The request itself may be the cause.
	Unclear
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

// Signs has the signs of trouble that one sidecar has seen. It is safe for concurrent use, and its zero value has no signs.
type Signs struct {
	mu sync.Mutex
	// latest has the time of the latest sign of each kind.
	latest [Down + 1]time.Time
	// lasting counts the outages that have not ended.
	lasting int
	open    map[*Request]struct{}
	// answered is when the latest response has begun.
	answered time.Time
}

// Note records a sign of trouble.
func (s *Signs) Note(t Trouble) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest[t] = time.Now()
}

// Lasts records that a server is down, until end is called.
func (s *Signs) Lasts() (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lasting++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.lasting--
		s.latest[Down] = time.Now()
	}
}

// Request is a request of the worker that its server has not completed.
type Request struct {
	signs *Signs
	began time.Time
}

// Begin records a request. The caller must call [Request.End].
func (s *Signs) Begin() *Request {
	r := &Request{signs: s, began: time.Now()}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		s.open = map[*Request]struct{}{}
	}
	s.open[r] = struct{}{}
	return r
}

// Answered records that the response to a request begins.
func (r *Request) Answered() {
	r.signs.mu.Lock()
	defer r.signs.mu.Unlock()
	r.signs.answered = time.Now()
}

// End records that a request does not wait any longer, and the trouble that it has met. It may be called again.
func (r *Request) End(t Trouble) {
	s := r.signs
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, r)
	if t != NoTrouble {
		s.latest[t] = time.Now()
	}
}

// endCall is [Request.End] for a call to the lease store. Its client hides a short outage by connecting again.
func (r *Request) endCall() {
	if time.Since(r.began) >= SlowCall {
		r.End(Down)
		return
	}
	r.End(NoTrouble)
}

// Since returns the worst trouble since a run has begun. No request tells its run, so the trouble of one applies to all runs.
func (s *Signs) Since(began time.Time) Trouble {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lasting > 0 || !s.latest[Down].Before(began) {
		return Down
	}
	if !s.latest[Unclear].Before(began) {
		return Unclear
	}
	// A worker can give up on a request without closing its connection. Its later runs may then wait for that connection, and
	// send no request of their own.
	for r := range s.open {
		waited := time.Since(r.began)
		isSlowInRun := !r.began.Before(began) && waited >= slowRequest
		isServerSilent := s.answered.Before(r.began) && waited >= SlowCall
		if isSlowInRun || isServerSilent {
			return Unclear
		}
	}
	return NoTrouble
}
