package traffic

import "cmp"

// consecutiveJobs counts writes in order to detect those that arrive after their job was
// acknowledged. When jobs with the same field value run back to back, such a late write looks like
// a write of the next job. The only sign of it is that the total number of writes with that value
// is too high.
type consecutiveJobs struct {
	// jobs is the number of jobs in the sequence. overlapped is set if any of them was delivered
	// before the previous job had finished.
	jobs       int
	overlapped bool
	// retried is set once one of the jobs has published a retry message. That job stopped early, so
	// its number of writes isn't representative.
	retried bool
	// epoch is the value of Recorder.epoch just after the most recent of these jobs finished.
	epoch  int
	writes map[*samples[Write]]*writeCount
}

// writeCount counts the writes to one destination, both in total and before the first job finished.
type writeCount struct {
	all, first int
	// latest is the sequence number of the last counted write. It prevents a write from being
	// counted twice if the value appears in several of its fields.
	latest int
}

// countSurplus counts a write to a destination, and reports whether there have been more writes
// than expected, which suggests a late write. The expected number is the first job's number of
// writes, multiplied by the number of jobs.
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
	// If the first job didn't write to this destination, report a surplus only if the jobs
	// overlapped. A job that arrives after another has finished is often the next step of a
	// workflow, and writes to different destinations.
	return h.atWorker > 0 && !h.retried && c.all > h.jobs*c.first && (c.first > 0 || h.overlapped)
}

// tally is the set of counters that one write has incremented.
type tally map[*writeCount]bool

// retract removes a write that changed nothing from the counters, so that a retry of the write
// isn't mistaken for a surplus write.
func (t tally) retract() {
	for c := range t {
		c.all--
		c.first = min(c.first, c.all)
	}
	clear(t)
}
