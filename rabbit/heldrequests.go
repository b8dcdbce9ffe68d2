package rabbit

import (
	"sync"
	"time"
)

// noticeableDelay is how long the sidecar must have held a worker's request before it tolerates
// missed heartbeats because of that request.
const noticeableDelay = time.Second

// heldRequests records the start time of each worker request that the sidecar is holding. A
// single-threaded worker sends no heartbeats on any connection while it waits for such a request.
// The zero value is ready to use, and is safe for concurrent use.
type heldRequests struct {
	mu     sync.Mutex
	starts map[*time.Time]struct{}
}

// TrackHeldRequest records that the sidecar is holding a worker's request, until end is called.
// Meanwhile, workers may miss heartbeats without being disconnected.
func (s *Server) TrackHeldRequest() (end func()) {
	d, start := &s.heldRequests, time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.starts == nil {
		d.starts = make(map[*time.Time]struct{})
	}
	d.starts[&start] = struct{}{}
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.starts, &start)
	}
}

// excusesSilence reports whether a held request could be the reason why a worker misses its
// heartbeat deadline. Requests that started after the deadline don't count, so that other busy
// workers can't keep a frozen worker connected.
func (d *heldRequests) excusesSilence(deadline time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for start := range d.starts {
		if start.Before(deadline) && time.Since(*start) >= noticeableDelay {
			return true
		}
	}
	return false
}
