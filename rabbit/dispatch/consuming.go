package dispatch

import "slices"

// Consuming reports whether the worker has a consumer on this connection, or a delivery that it has yet to acknowledge. A lost
// job does not count, because the sidecar has requeued its message.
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

// anyAtWorker reports whether there is a delivery that the sidecar has not requeued.
func (u *unacked) anyAtWorker() bool {
	return slices.ContainsFunc(u.spans, func(d span) bool { return !d.takenBack })
}
