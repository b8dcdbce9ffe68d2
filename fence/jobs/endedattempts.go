package jobs

import "slices"

// maxEndedAttempts limits how many finished attempts the table remembers.
const maxEndedAttempts = 1024

// endedAttempt is the record of a finished attempt. It is kept so that a late write or error report
// can be attributed to that attempt.
type endedAttempt struct {
	Record
	// leaseID is empty for a job without a lease.
	leaseID string
}

// endedAttempts is a ring buffer of the most recently finished attempts. It is used only for
// reporting, never for scheduling, and is guarded by the table's mutex.
type endedAttempts struct {
	ring []endedAttempt
	// oldest is the index of the oldest attempt, which is overwritten next once the ring is full.
	oldest int
}

// add stores an attempt, overwriting the oldest one if the ring is full.
func (all *endedAttempts) add(attempt endedAttempt) {
	if len(all.ring) < maxEndedAttempts {
		all.ring = append(all.ring, attempt)
		return
	}
	all.ring[all.oldest] = attempt
	all.oldest = (all.oldest + 1) % maxEndedAttempts
}

// withLease returns the finished attempts that ran under the given lease, newest first. An empty
// leaseID selects the attempts that had no lease.
func (all *endedAttempts) withLease(leaseID string) []*endedAttempt {
	var attempts []*endedAttempt
	for age := range all.ring {
		attempt := &all.ring[(all.oldest+age)%len(all.ring)]
		if attempt.leaseID == leaseID {
			attempts = append(attempts, attempt)
		}
	}
	slices.Reverse(attempts)
	return attempts
}
