package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// positionPollInterval is the interval at which [Table.RetainPositions] checks whether its reports have ended.
const positionPollInterval = 2 * time.Millisecond

// stalePositionTimeout is how long a lost job keeps its place without a requeue. A poll for a cancellation can precede that requeue.
const stalePositionTimeout = cancelPollTimeout + time.Second

// RetainPositions implements [Scheduler].
func (t *Table) RetainPositions(ctx context.Context, channel uint64, queue string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var keys []*keyState
	for _, j := range slices.Concat(t.byState[:stale]...) {
		if j.Channel == channel && j.Queue == queue && j.Digest != "" {
			j.key.reporter.ofCancelledConsumers = append(j.key.reporter.ofCancelledConsumers, j)
			t.report(j.key)
			keys = append(keys, j.key)
		}
	}
	reporting := func(k *keyState) bool { return k.reporter.running && k.reporter.err == nil }
	for ctx.Err() == nil && slices.ContainsFunc(keys, reporting) {
		t.mu.Unlock()
		retry.Sleep(ctx, positionPollInterval)
		t.mu.Lock()
	}
}

// oldestOfCancelledConsumers returns the delivery time of the oldest job that a cancelled consumer still has, or zero. A job in hand
// counts, because the worker may close its channel without finishing that job.
func (w *waitReporter) oldestOfCancelledConsumers() (since time.Time) {
	w.ofCancelledConsumers = slices.DeleteFunc(w.ofCancelledConsumers, (*job).positionReleased)
	for _, j := range w.ofCancelledConsumers {
		if since.IsZero() || j.Since.Before(since) {
			since = j.Since
		}
	}
	return since
}

// positionReleased reports whether the job of a cancelled consumer needs its place no longer. A lost job keeps it until the note of its
// requeue takes over, since the target is free meanwhile.
func (j *job) positionReleased() bool {
	isOverdue := j.state == stale && j.t.now() >= j.since+stalePositionTimeout
	return j.requeued || j.state == over || isOverdue || j.countsAsRequeued()
}
