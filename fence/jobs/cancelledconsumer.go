package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// positionPollInterval is how often [Table.RetainPositions] checks whether its reports to the store
// have completed.
const positionPollInterval = 2 * time.Millisecond

// stalePositionTimeout applies to a job of a cancelled consumer whose attempt has become stale. It
// is how long that job keeps its position in the key's order while it hasn't been requeued. The
// sidecar may poll for a cancel request before the requeue, so the timeout leaves room for that
// poll.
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

// oldestOfCancelledConsumers returns the delivery time of the key's oldest job that still belongs
// to a cancelled consumer, or zero if there is none. Jobs at the worker are included, because the
// worker may close its channel without finishing them.
func (w *waitReporter) oldestOfCancelledConsumers() (since time.Time) {
	w.ofCancelledConsumers = slices.DeleteFunc(w.ofCancelledConsumers, (*job).positionReleased)
	for _, j := range w.ofCancelledConsumers {
		if since.IsZero() || j.Since.Before(since) {
			since = j.Since
		}
	}
	return since
}

// positionReleased reports whether the sidecar can stop reporting j's position to the store. j is a
// job of a cancelled consumer. A stale attempt keeps its position until a requeue marker (the
// store's placeholder for a requeued job) replaces it. A later job could otherwise acquire the free
// key in between.
func (j *job) positionReleased() bool {
	isOverdue := j.state == stale && j.t.now() >= j.since+stalePositionTimeout
	return j.requeued || j.state == over || isOverdue || j.countsAsRequeued()
}
