package jobs

import "slices"

// maxEndedRuns bounds the runs that the table remembers after their end.
const maxEndedRuns = 1024

// endedRun is the record of a run, for a write or an error that comes after the run's end.
type endedRun struct {
	Record
	// leaseID is empty for a job without a lease.
	leaseID string
}

// endedRuns is a ring of the latest runs. It serves only reports. The table's lock guards it.
type endedRuns struct {
	ring []endedRun
	// oldest is the position that the next run takes once the ring is full.
	oldest int
}

// add remembers a run in place of the oldest one.
func (all *endedRuns) add(run endedRun) {
	if len(all.ring) < maxEndedRuns {
		all.ring = append(all.ring, run)
		return
	}
	all.ring[all.oldest] = run
	all.oldest = (all.oldest + 1) % maxEndedRuns
}

// under returns the runs of a lease, the newest first. Those of the empty id are the runs without a lease.
func (all *endedRuns) under(leaseID string) []*endedRun {
	var runs []*endedRun
	for age := range all.ring {
		run := &all.ring[(all.oldest+age)%len(all.ring)]
		if run.leaseID == leaseID {
			runs = append(runs, run)
		}
	}
	slices.Reverse(runs)
	return runs
}
