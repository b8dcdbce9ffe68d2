package alerts

import (
	"maps"
	"slices"
	"time"
)

const (
	// MaxRequeuesRetention is how long the sidecar's status lists a job that was rejected for
	// exceeding max_requeues.
	MaxRequeuesRetention = 24 * time.Hour
	// maxListedRejections limits how many rejected jobs the sidecar's status lists individually.
	maxListedRejections = 10
	// rejectionBucket is the width of the time buckets in which rejections are counted. Counts
	// expire one whole bucket at a time.
	rejectionBucket = 10 * time.Minute
)

// MaxRequeuesJob is a job that the sidecar rejected because it exceeded its rule's max_requeues.
type MaxRequeuesJob struct {
	At time.Time `json:"at"`
	Label
	TargetID string `json:"target_id"`
	// Runs is the number of attempts that ended in a requeue, across all sidecars. Error is the
	// job's most recent error, or empty if none is known.
	Runs  int    `json:"runs"`
	Error string `json:"error,omitempty"`
}

// rejectionLog tracks the jobs that were rejected for exceeding max_requeues within the last
// [MaxRequeuesRetention].
type rejectionLog struct {
	// latest lists the most recently rejected jobs, newest first.
	latest []MaxRequeuesJob
	// counts maps the start time of each [rejectionBucket] to the number of jobs rejected during
	// that bucket.
	counts map[time.Time]int
}

func bucketOf(at time.Time) time.Time { return at.UTC().Truncate(rejectionBucket) }

// RecordMaxRequeues records that the sidecar has just rejected a job for exceeding max_requeues.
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

// MaxRequeuesJobs returns the most recent jobs that were rejected for exceeding max_requeues, and
// the total number of such jobs within the last [MaxRequeuesRetention].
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
