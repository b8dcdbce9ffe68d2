// Package crashloop finds the jobs whose runs keep ending with their channels, as when a job crashes
// its worker. It decides no job's fate.
//
// Only the journal can count those runs: under `exec` the sidecar ends with its worker, and the job
// moves from replica to replica. [Find] reads the journal for `sidecars` and the page. A [Watch]
// reads it for the jobs of one sidecar, and raises the alert job_failing.
//
// This package may change with any version: other programs must not import it.
//
// # Limits
//
//   - The jobs that a crashing worker has prefetched look like the guilty one.
//   - The journal has no row for a run that succeeds. So such a job still counts for a while, except
//     in the watch of the sidecar that has seen its end.
//   - Equal messages without an id share a row for 14 days. They count only while their interrupted
//     runs have been less than 15 minutes apart on average, since deploys would count otherwise.
//   - Equal messages with neither a key nor an ID look like one job if more than ten workers in a
//     row are stopped while they hold a redelivery, and before they acknowledge an equal message.
//   - A job with neither an id nor a digest is never found.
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
	// minQuietPeriod is the least time without a further interrupted run after which a job counts as
	// ended. maxQuietPeriod allows for the slowest restarts of Kubernetes.
	minQuietPeriod = 30 * time.Second
	maxQuietPeriod = 15 * time.Minute
)

// KeylessAdvice says how to end the crash loop of a job without a key.
const KeylessAdvice = "A job without a key can't be cancelled. Make the worker catch the error and reject the message " +
	"without requeue, or remove the message in RabbitMQ: docs/when-a-job-fails.md#a-crashing-job-without-a-key"

// AnyKeyless reports whether one of the rows is the crash loop of a job without a key.
func AnyKeyless(rows []journal.Row) bool {
	return slices.ContainsFunc(rows, func(r journal.Row) bool { return r.IsOftenInterrupted() && r.Lock.TargetID == "" })
}

// Find returns the rows of the jobs that are often interrupted and may still come back, the newest
// first. keys, if set, are the targets that are asked for.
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

// isCurrent reports whether a job's latest run is so recent that a further one may follow. The job
// may be silent for twice the mean time between its runs.
//
// Equal messages without an id share a row, so rare interruptions of them are those of deploys.
func isCurrent(r journal.Row) bool {
	meanGap := r.At.Sub(r.First) / time.Duration(r.Times-1)
	if r.MessageID == "" && meanGap >= maxQuietPeriod {
		return false
	}
	return time.Since(lastEndTime(r)) < min(minQuietPeriod+2*meanGap, maxQuietPeriod)
}

func lastEndTime(r journal.Row) time.Time { return time.UnixMilli(int64(r.At)) }

// jobID is what the rows of one job have in common, whatever their outcomes.
type jobID struct {
	source
	messageID string
	digest    string
}

// source is the queue and the key of a job. The key is empty for a job without a lease.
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
