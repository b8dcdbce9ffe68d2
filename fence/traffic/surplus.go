package traffic

import "cmp"

// consecutiveJobs counts the writes with one value while jobs that have the value follow each other without a pause. A write after one
// job's acknowledgement then looks like a write of the next job. It shows only in the number of writes.
type consecutiveJobs struct {
	// jobs counts the jobs, and overlapped is set if one has come before the end of another.
	jobs       int
	overlapped bool
	// retried is set once a job has sent its copy. That job has stopped early, so its writes are no measure.
	retried bool
	// epoch has begun with the latest end of a job.
	epoch  int
	writes map[*samples[Write]]*writeCount
}

// writeCount counts the writes to one destination: all of them, and those before the first job's end.
type writeCount struct {
	all, first int
	// latest is the number of the last counted write, which can have the value in several sources.
	latest int
}

// countSurplus counts a write. It reports whether the jobs have written more to its destination than the first one of them did,
// times their number.
func (h *valueJobs) countSurplus(to *samples[Write]) bool {
	if h.writes == nil {
		h.writes = map[*samples[Write]]*writeCount{}
	}
	c := cmp.Or(h.writes[to], &writeCount{})
	if c.latest != to.seen+1 {
		c.all, c.latest = c.all+1, to.seen+1
	}
	if h.jobs == h.atWorker {
		c.first = c.all
	}
	h.writes[to] = c
	// A job that has come after the end of another is often the next step, which writes to other places.
	return h.atWorker > 0 && !h.retried && c.all > h.jobs*c.first && (c.first > 0 || h.overlapped)
}

// tally has the counts that include one write.
type tally map[*writeCount]bool

// retract takes back a write that has changed nothing, so that its repetition is no surplus.
func (t tally) retract() {
	for c := range t {
		c.all--
		c.first = min(c.first, c.all)
	}
	clear(t)
}
