package alerts

import (
	"maps"
	"slices"
	"time"
)

const (
	// GivenUpShown is how long the status shows a job that was given up.
	GivenUpShown = 24 * time.Hour
	// maxGivenUp bounds the jobs that the status names.
	maxGivenUp = 10
	// givenUpStep is the precision of [GivenUpShown] in the count.
	givenUpStep = 10 * time.Minute
)

// GivenUpJob is a job that the sidecar has rejected under max_requeues.
type GivenUpJob struct {
	At time.Time `json:"at"`
	Label
	TargetID string `json:"target_id"`
	// Runs counts the requeued runs at all sidecars. Error is the latest error; empty if none is known.
	Runs  int    `json:"runs"`
	Error string `json:"error,omitempty"`
}

// givenUp has the jobs that were given up within [GivenUpShown].
type givenUp struct {
	// latest has the newest job first.
	latest []GivenUpJob
	// counts maps the start of each [givenUpStep] to the number of jobs that were given up in it.
	counts map[time.Time]int
}

func stepOf(at time.Time) time.Time { return at.UTC().Truncate(givenUpStep) }

// RecordGivenUp adds a job that the sidecar rejects at this moment.
func (b *Board) RecordGivenUp(j GivenUpJob) {
	g := &b.givenUp
	g.forgetOld()
	j.At = time.Now().UTC().Truncate(time.Second)
	g.latest = slices.Insert(g.latest[:min(len(g.latest), maxGivenUp-1)], 0, j)
	if g.counts == nil {
		g.counts = map[time.Time]int{}
	}
	g.counts[stepOf(j.At)]++
}

// GivenUp returns the latest jobs that were given up within [GivenUpShown], and the number of all.
func (b *Board) GivenUp() (latest []GivenUpJob, total int) {
	b.givenUp.forgetOld()
	for _, n := range b.givenUp.counts {
		total += n
	}
	return slices.Clone(b.givenUp.latest), total
}

func (g *givenUp) forgetOld() {
	oldest := stepOf(time.Now().Add(-GivenUpShown))
	maps.DeleteFunc(g.counts, func(step time.Time, _ int) bool { return step.Before(oldest) })
	g.latest = slices.DeleteFunc(g.latest, func(j GivenUpJob) bool { return j.At.Before(oldest) })
}
