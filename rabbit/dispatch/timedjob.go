package dispatch

import "slices"

// RunsTimedJob reports whether the worker has an unacknowledged job whose timeout is still running.
// It returns false while the worker has yet to acknowledge or reject a job that lost its lease.
// Such a worker may be hung, and would otherwise look busy forever as it receives one new job after
// another.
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
