package rabbit

import (
	"context"
	"maps"
)

// Flush blocks until every frame that the workers have written so far has been read, and every
// message among them has been accepted or refused. This can be long after a worker has exited,
// because socket buffers hold megabytes.
func (s *Server) Flush(ctx context.Context) error {
	s.mu.Lock()
	all := maps.Clone(s.conns)
	s.mu.Unlock()
	for c := range all {
		// addBarrier returns nil if the worker is still logging in, in which case it can't have
		// published anything yet.
		b := c.intake.addBarrier(c.intake.loggedIn())
		if b == nil {
			continue
		}
		select {
		case <-b.passed:
		case <-c.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
