package fixedtarget

import "sync"

// sightings wake whoever waits for a sign of life of a worker that the configured lease can be for.
type sightings struct {
	mu sync.Mutex
	// seen is closed and replaced at every sign of life.
	seen chan struct{}
}

// newSightings returns sightings without any.
func newSightings() *sightings { return &sightings{seen: make(chan struct{})} }

// note takes a sign of life.
func (s *sightings) note() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.seen)
	s.seen = make(chan struct{})
}

// next returns a channel that is closed at the next sign of life.
func (s *sightings) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen
}
