package fixedtarget

import "sync"

// activitySignal wakes up goroutines that are waiting for activity from a worker that could use the
// fixed key's lease.
type activitySignal struct {
	mu sync.Mutex
	// seen is closed and replaced with a new channel each time a worker shows activity.
	seen chan struct{}
}

func newActivitySignal() *activitySignal { return &activitySignal{seen: make(chan struct{})} }

// notify signals that a worker is active, waking up all current waiters.
func (s *activitySignal) notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.seen)
	s.seen = make(chan struct{})
}

// next returns a channel that is closed the next time a worker shows activity.
func (s *activitySignal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen
}
