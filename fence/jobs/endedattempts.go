package jobs

import "slices"

// maxEndedAttempts bounds the runs that the table remembers after their end.
const maxEndedAttempts = 1024

// endedAttempt is the record of a run, for a write or an error that comes after the run's end.
type endedAttempt struct {
	Record
	// leaseID is empty for a job without a lease.
	leaseID string
}

// endedAttempts is a ring of the latest runs. It serves only reports. The table's lock guards it.
type endedAttempts struct {
	ring []endedAttempt
	// oldest is the position that the next run takes once the ring is full.
	oldest int
}

// add remembers a run in place of the oldest one.
func (all *endedAttempts) add(attempt endedAttempt) {
	if len(all.ring) < maxEndedAttempts {
		all.ring = append(all.ring, attempt)
		return
	}
	all.ring[all.oldest] = attempt
	all.oldest = (all.oldest + 1) % maxEndedAttempts
}

// withLease returns the runs of a lease, the newest first. Those of the empty id are the runs without a lease.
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
