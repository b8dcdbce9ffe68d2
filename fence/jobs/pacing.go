package jobs

import (
	"context"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/starintel/fencerider/fence/jobs/cancellation"
	"github.com/starintel/fencerider/leaseclient"
)

// After a worker restarts, thousands of its jobs can wait at once, and each of their keys causes
// periodic calls to the lease store. The store answers a connection's calls in order, so the
// worker's writes and the grants of free keys would time out behind them. The table therefore
// limits its calls in flight. Renewals need no such protection, because they have their own connection.
//
//   - A report of a change waits for a free slot.
//   - A periodic report, or the retry of a failed one, is postponed to a later check instead. The
//     most overdue ones go first. A position expires if it is not refreshed for
//     [leaseclient.TurnLifetime], and later jobs at other replicas can then overtake its job.
//   - A query about a job waits for a slot of its own kind, within the query's usual timeout.
//   - A query for the holder of a key is postponed to a later check.

const (
	// maxReports limits the reports in flight. The usual number of positions never waits for a slot.
	maxReports = maxPositions
	// maxRefreshes limits the periodic reports and retries that are in flight or wait for a slot.
	maxRefreshes = maxPositions
	// maxQueries limits the queries in flight: for a key's holder, its latest lease, or a cancellation.
	maxQueries = 128
)

// pacing has the slots for a table's calls to the lease store.
type pacing struct {
	reports, queries *semaphore.Weighted
	// refreshes is the count that maxRefreshes limits. The table's lock guards it.
	refreshes int
}

func newPacing() pacing {
	return pacing{reports: semaphore.NewWeighted(maxReports), queries: semaphore.NewWeighted(maxQueries)}
}

// query runs a read of the lease store as soon as a slot is free.
func (p *pacing) query(ctx context.Context, read func() (string, error)) (string, error) {
	if !p.queries.TryAcquire(1) && p.queries.Acquire(ctx, 1) != nil {
		return "", &leaseclient.Error{
			Code: leaseclient.CodeDeadlineExceeded, Op: "deliver", RetryAfter: time.Second, Err: ctx.Err(),
			Detail: "too many calls are waiting for the lease store",
		}
	}
	defer p.queries.Release(1)
	return read()
}

// pacedCancellations is a store whose polls for cancellations count as queries.
type pacedCancellations struct {
	cancellation.Store
	pacing *pacing
}

// Memo implements [cancellation.Store].
func (s pacedCancellations) Memo(ctx context.Context, scope, name string) (string, error) {
	return s.pacing.query(ctx, func() (string, error) { return s.Store.Memo(ctx, scope, name) })
}
