package session

import "slices"

// TakesJobs reports whether the worker may get further jobs on this connection without starting a consumer.
func (s *Session) TakesJobs() bool {
	for _, ch := range s.channels {
		c := &ch.consumers
		active := slices.ContainsFunc(c.leased, func(from *source) bool { return !from.cancelled })
		if !ch.Ended() && (active || len(c.consuming)+len(c.getters) > 0) {
			return true
		}
	}
	return false
}
