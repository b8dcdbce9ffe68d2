package dispatch

import "slices"

// Consuming reports whether the worker has an active consumer or an unacknowledged delivery on this
// connection. Stale attempts don't count, because the sidecar has already requeued their messages.
func (s *Dispatcher) Consuming() bool {
	for ch := range s.channels {
		if !ch.Ended() && (ch.consumers.anyActive() || ch.unacked.anyAtWorker()) {
			return true
		}
	}
	return false
}

// anyActive reports whether there is a consumer that neither the worker nor the broker has cancelled.
func (c *consumers) anyActive() bool {
	for _, from := range c.sources {
		if !from.cancelled {
			return true
		}
	}
	return false
}

// anyAtWorker reports whether the worker has an unacknowledged delivery that the sidecar hasn't
// already requeued or rejected.
func (u *unacked) anyAtWorker() bool {
	return slices.ContainsFunc(u.spans, func(d span) bool { return !d.takenBack })
}
