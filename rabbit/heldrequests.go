package rabbit

import (
	"sync"
	"time"
)

// noticeableDelay is the time after which a request that the sidecar holds can explain a worker's silence.
const noticeableDelay = time.Second

// heldRequests has the start of each request that the sidecar holds. A worker with one thread sends no heartbeat on any of its
// connections while it waits for such a request. The zero value is empty, and safe for concurrent use.
type heldRequests struct {
	mu     sync.Mutex
	starts map[*time.Time]struct{}
}

// TrackHeldRequest records that the sidecar holds a request of a worker, until end is called.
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

// excusesSilence reports whether a held request may keep a worker from meeting its heartbeat deadline. A request that began after
// the deadline explains nothing, so busy neighbours cannot keep a frozen worker connected.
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
