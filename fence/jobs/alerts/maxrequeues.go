package alerts

import (
	"maps"
	"slices"
	"time"
)

const (
	// MaxRequeuesRetention is how long the status shows a job that was given up.
	MaxRequeuesRetention = 24 * time.Hour
	// maxListedRejections bounds the jobs that the status names.
	maxListedRejections = 10
	// rejectionBucket is the precision of [MaxRequeuesRetention] in the count.
	rejectionBucket = 10 * time.Minute
)

// MaxRequeuesJob is a job that the sidecar has rejected under max_requeues.
type MaxRequeuesJob struct {
	At time.Time `json:"at"`
	Label
	TargetID string `json:"target_id"`
	// Runs counts the requeued runs at all sidecars. Error is the latest error; empty if none is known.
	Runs  int    `json:"runs"`
	Error string `json:"error,omitempty"`
}

// rejectionLog has the jobs that were given up within [MaxRequeuesRetention].
type rejectionLog struct {
	// latest has the newest job first.
	latest []MaxRequeuesJob
	// counts maps the start of each [rejectionBucket] to the number of jobs that were given up in it.
	counts map[time.Time]int
}

func bucketOf(at time.Time) time.Time { return at.UTC().Truncate(rejectionBucket) }

// RecordMaxRequeues adds a job that the sidecar rejects at this moment.
func (b *Board) RecordMaxRequeues(j MaxRequeuesJob) {
	g := &b.rejections
	g.forgetOld()
	j.At = time.Now().UTC().Truncate(time.Second)
	g.latest = slices.Insert(g.latest[:min(len(g.latest), maxListedRejections-1)], 0, j)
	if g.counts == nil {
		g.counts = map[time.Time]int{}
	}
	g.counts[bucketOf(j.At)]++
}

// MaxRequeuesJobs returns the latest jobs that were given up within [MaxRequeuesRetention], and the number of all.
func (b *Board) MaxRequeuesJobs() (latest []MaxRequeuesJob, total int) {
	b.rejections.forgetOld()
	for _, n := range b.rejections.counts {
		total += n
	}
	return slices.Clone(b.rejections.latest), total
}

func (g *rejectionLog) forgetOld() {
	oldest := bucketOf(time.Now().Add(-MaxRequeuesRetention))
	maps.DeleteFunc(g.counts, func(step time.Time, _ int) bool { return step.Before(oldest) })
	g.latest = slices.DeleteFunc(g.latest, func(j MaxRequeuesJob) bool { return j.At.Before(oldest) })
}
