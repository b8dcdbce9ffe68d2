package rabbit

// Consuming reports whether any worker has a consumer or a job, or has sent basic.consume or
// basic.get since the last call. Each call clears the record of those requests, so there must be
// only one caller.
func (s *Server) Consuming() bool {
	if s.consumeRequested.Swap(false) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		if c.intake.consuming.Load() {
			return true
		}
	}
	return false
}
