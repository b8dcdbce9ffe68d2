package jobs

import (
	"context"
	"slices"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// HasJobAtWorker implements [Results].
func (t *Table) HasJobAtWorker() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.byState[atWorker]) > 0
}

// HasJob implements [Scheduler].
func (t *Table) HasJob(leaseID string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.byLease[leaseID], func(j *job) bool { return j.state == atWorker })
}

// RecordServerWait implements [Results].
func (t *Table) RecordServerWait(server string) (end func()) { return t.waits.BeginWait(server) }

// AwaitStore implements [Results].
func (t *Table) AwaitStore(ctx context.Context, call func(context.Context) error) error {
	// Don't retry if the sidecar is passive (not taking new work). A passive sidecar refuses lease
	// requests with the same error code as an unavailable store, but waiting wouldn't help.
	return t.waits.Retry(ctx, func() bool { return t.HasJobAtWorker() && !t.opts.Pool.Passive() }, call)
}

// Gate wraps g so that the writes and acknowledgments of jobs are retried while the lease store is
// unavailable.
func (t *Table) Gate(g fence.Gate) fence.Gate {
	return t.waits.Gate(g, t.mayBelongToJob, t.opts.Pool.LatestForeignLease)
}

// RecentOutage implements [Results].
func (t *Table) RecentOutage() bool { return t.waits.RecentOutage() }

// mayBelongToJob reports whether a write under the given lease may come from a job that is at the
// worker or has just finished.
func (t *Table) mayBelongToJob(ref leaseclient.Ref) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if holders := t.jobsWithLease(ref.LeaseID); len(holders) > 0 {
		return slices.ContainsFunc(holders, func(j *job) bool { return j.state == atWorker })
	}
	return len(t.byState[atWorker]) > 0 || t.finished.recent(ref.Identity) != nil
}

// WaitDetail describes, for the status, which servers the worker's writes are waiting for. It
// returns "" if no write is waiting, or if the worker has a job, whose own status then shows the
// wait.
func (t *Table) WaitDetail() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if servers := t.waits.Servers(); servers != "" && len(t.byState[atWorker]) == 0 {
		return "a write is waiting for " + servers
	}
	return ""
}
