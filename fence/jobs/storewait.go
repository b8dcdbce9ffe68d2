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
	// A passive sidecar fails an acquisition with the error code of an unavailable store, and waiting does not help.
	return t.waits.Retry(ctx, func() bool { return t.HasJobAtWorker() && !t.opts.Pool.Passive() }, call)
}

// Gate wraps a gate, so that the writes and acknowledgements of jobs are retried while the lease store is unavailable.
func (t *Table) Gate(g fence.Gate) fence.Gate {
	return t.waits.Gate(g, t.mayBelongToJob, t.opts.Pool.LatestForeignLease)
}

// RecentOutage implements [Results].
func (t *Table) RecentOutage() bool { return t.waits.RecentOutage() }

// mayBelongToJob reports whether a write under a lease may come from a job that is in hand or has just finished.
func (t *Table) mayBelongToJob(ref leaseclient.Ref) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if holders := t.jobsWithLease(ref.LeaseID); len(holders) > 0 {
		return slices.ContainsFunc(holders, func(j *job) bool { return j.state == atWorker })
	}
	return len(t.byState[atWorker]) > 0 || t.finished.recent(ref.Identity) != nil
}

// WaitDetail says what the worker's writes wait for. It is empty if none waits, or if the status of a job in hand says so.
func (t *Table) WaitDetail() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if servers := t.waits.Servers(); servers != "" && len(t.byState[atWorker]) == 0 {
		return "a write waits for " + servers
	}
	return ""
}
