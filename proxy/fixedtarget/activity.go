package fixedtarget

import "sync"

// activitySignal wake whoever waits for a sign of life of a worker that the configured lease can be for.
type activitySignal struct {
	mu sync.Mutex
	// seen is closed and replaced at every sign of life.
	seen chan struct{}
}

func newActivitySignal() *activitySignal { return &activitySignal{seen: make(chan struct{})} }

// notify records a sign of life.
func (s *activitySignal) notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.seen)
	s.seen = make(chan struct{})
}

// next returns a channel that is closed at the next sign of life.
func (s *activitySignal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen
}
