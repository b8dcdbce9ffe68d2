package rabbit

import (
	"context"
	"maps"
)

// Flush returns when every frame that the workers have written so far is read, and its messages are decided. A worker can
// exit long before that, since sockets hold megabytes.
func (s *Server) Flush(ctx context.Context) error {
	s.mu.Lock()
	all := maps.Clone(s.conns)
	s.mu.Unlock()
	for c := range all {
		// The barrier is nil if the worker is just logging in, so it has not published yet.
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
