package jobs

import (
	"context"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/starintel/fencerider/fence/jobs/cancellation"
	"github.com/starintel/fencerider/leaseclient"
)

// After a worker restarts, thousands of its jobs can be waiting at once, and each of their keys
// causes periodic calls to the lease store. The store answers the calls on a connection in order,
// so the worker's writes and the lease requests for free keys would time out behind them. The table
// therefore limits how many calls it has in flight. Renewals don't need this protection, because
// they use their own connection.
//
// When the limit is reached, each type of call behaves differently:
//
//   - A report of a changed position waits for a free slot.
//   - A periodic report, or the retry of a failed report, is postponed to a later check, where the
//     most overdue reports go first. A position expires if it isn't refreshed within
//     [leaseclient.TurnLifetime], and later jobs on other replicas can then overtake its job.
//   - A query about a job waits for a free query slot, within the query's usual timeout.
//   - A query for the holder of a key is postponed to a later check.

const (
	// maxReports limits how many position reports can be in flight. It equals maxPositions, so that
	// reports normally don't have to wait for a slot.
	maxReports = maxPositions
	// maxRefreshes limits how many periodic reports and retries of failed reports can be in flight
	// or waiting for a slot.
	maxRefreshes = maxPositions
	// maxQueries limits how many store queries can be in flight. It covers the queries for a key's
	// holder, a key's latest lease, and cancel requests.
	maxQueries = 128
)

// pacing limits the number of concurrent calls that a table makes to the lease store.
type pacing struct {
	reports, queries *semaphore.Weighted
	// refreshes counts the periodic reports and retries that are in flight or waiting for a slot;
	// see maxRefreshes. It is guarded by the table's mutex.
	refreshes int
}

func newPacing() pacing {
	return pacing{reports: semaphore.NewWeighted(maxReports), queries: semaphore.NewWeighted(maxQueries)}
}

// query waits for a free query slot, and then calls read. It returns an error if ctx is done before
// a slot becomes free.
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

// pacedCancellations wraps a [cancellation.Store] so that polls for cancel requests count toward
// maxQueries.
type pacedCancellations struct {
	cancellation.Store
	pacing *pacing
}

// Memo implements [cancellation.Store].
func (s pacedCancellations) Memo(ctx context.Context, scope, name string) (string, error) {
	return s.pacing.query(ctx, func() (string, error) { return s.Store.Memo(ctx, scope, name) })
}
