// Package crashloop detects jobs whose attempts are repeatedly interrupted by a closed AMQP
// channel, which typically means that the job crashes its worker. It only reports such jobs, and
// never affects whether a job runs or is rejected.
//
// Only the failure journal can count these attempts, because under `exec` the sidecar exits with
// its worker and the job moves from replica to replica. [Find] reads the journal for `fencerider
// sidecars` and the status page. A [Watch] reads it for the jobs of a single sidecar, and raises
// the job_failing alert.
//
// This package may change with any version: other programs must not import it.
//
// # Limits
//
//   - Jobs that a crashing worker has prefetched can't be told apart from the job that causes the
//     crash.
//   - The journal has no row for a successful attempt. A job that eventually succeeds is therefore
//     still reported for a while, except by the Watch of the sidecar that saw it succeed.
//   - Identical messages without an ID share a journal row for 14 days. They are reported only
//     while their interruptions average less than 15 minutes apart, because ordinary deploys would
//     otherwise look like a crash loop.
//   - Identical messages with neither a key nor an ID look like a single crashing job if more than
//     ten workers in a row are stopped while holding a redelivery, each before it has acknowledged
//     an identical message.
//   - Of the messages with neither a key nor an ID, a sidecar tracks only the 64 oldest different
//     redeliveries of each queue.
//   - A job with neither an ID nor a digest is never detected.
package crashloop

import (
	"context"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// A crash loop is considered over after a quiet period without interruptions. minQuietPeriod
	// and maxQuietPeriod are the limits of that period. The maximum allows for the longest restart
	// backoff in Kubernetes.
	minQuietPeriod = 30 * time.Second
	maxQuietPeriod = 15 * time.Minute
)

// KeylessAdvice tells the operator how to stop the crash loop of a job that has no key.
const KeylessAdvice = "A job without a key can't be cancelled. Make the worker catch the error and reject the message " +
	"without requeue, or remove the message in RabbitMQ: docs/runbook.md#a-crashing-job-without-a-key"

// AnyKeyless reports whether any of the rows shows a crash loop of a job that has no key.
func AnyKeyless(rows []journal.Row) bool {
	return slices.ContainsFunc(rows, func(r journal.Row) bool { return r.IsOftenInterrupted() && r.Lock.TargetID == "" })
}

// Find returns the journal rows of jobs that appear to be in a crash loop, newest first. These jobs
// have been interrupted repeatedly and recently, and haven't been rejected since. If keys is not
// nil, only jobs with those keys are returned.
func Find(ctx context.Context, store *journalstore.Store, visible journal.Visibility, keys []string) ([]journal.Row, error) {
	query := journal.Query{
		Outcomes: []jobs.Outcome{jobs.Requeued},
		Keys:     keys,
		Since:    time.Now().Add(-maxQuietPeriod),
		Visible:  visible,
		Filter:   func(r journal.Row) bool { return r.IsOftenInterrupted() && isCurrent(r) },
		Limit:    journal.MaxRows,
	}
	interrupted, err := journal.Read(ctx, store, query)
	if err != nil || len(interrupted.Rows) == 0 {
		return nil, err
	}

	query.Outcomes = []jobs.Outcome{jobs.Rejected}
	query.Filter = nil
	rejected, err := journal.Read(ctx, store, query)
	if err != nil {
		return nil, err
	}
	rejectedAt := map[jobID]time.Time{}
	for _, r := range slices.Backward(rejected.Rows) {
		rejectedAt[idOf(r)] = lastEndTime(r)
	}
	return slices.DeleteFunc(interrupted.Rows, func(r journal.Row) bool { return !rejectedAt[idOf(r)].Before(lastEndTime(r)) }), nil
}

// isCurrent reports whether the job's last interruption is recent enough that the crash loop may
// still be active. The allowed quiet period is minQuietPeriod plus twice the mean time between the
// job's attempts, up to maxQuietPeriod.
//
// Identical messages without an ID share a row. If such a row's interruptions are far apart, they
// are attributed to deploys and isCurrent returns false.
func isCurrent(r journal.Row) bool {
	meanGap := r.At.Sub(r.First) / time.Duration(r.Times-1)
	if r.MessageID == "" && meanGap >= maxQuietPeriod {
		return false
	}
	return time.Since(lastEndTime(r)) < min(minQuietPeriod+2*meanGap, maxQuietPeriod)
}

func lastEndTime(r journal.Row) time.Time { return time.UnixMilli(int64(r.At)) }

// jobID identifies a job across journal rows with different outcomes.
type jobID struct {
	source
	messageID string
	digest    string
}

// source is a job's queue and key. The key is empty for a job that runs without a lease.
type source struct {
	queue string
	key   string
}

func idOf(r journal.Row) jobID {
	return jobID{
		source:    source{queue: r.Queue, key: r.Lock.TargetID},
		messageID: r.MessageID,
		digest:    r.Digest,
	}
}
