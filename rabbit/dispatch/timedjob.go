package dispatch

import "slices"

// RunsTimedJob reports whether the worker has a job in hand that a time limit ends. It reports false while the worker has not
// answered a lost job: that worker may hang, and would get one further job after the other.
func (s *Dispatcher) RunsTimedJob() (runs bool) {
	timed := func(d span) bool { return d.Job != nil && d.Job.WithinTimeout() }
	for ch := range s.channels {
		if ch.HasStaleAttempts() {
			return false
		}
		runs = runs || ch.held.atWorker > 0 && slices.ContainsFunc(ch.unacked.spans, timed)
	}
	return runs
}
