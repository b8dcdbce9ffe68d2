package jobs

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// When a consumer goes away, package dispatch defers the requeue of any job whose delivery count in
// a quorum queue is already high. Other jobs treat a deferred job as if it had been requeued: the
// oldest deferred job of each key leaves a requeue marker, and no deferred job reports a position.
// A deferred job therefore never blocks another job for more than 2 seconds.
//
// The oldest deferred job polls the key's positions in the store, and acts on what it finds:
//
//   - If no earlier job has been requeued, it waits for the lease, and is requeued on its own once
//     it acquires the lease.
//   - If an earlier job has been requeued and the key is in use, it keeps waiting.
//   - If no consumer takes the earlier job, it waits for [DeferTimeouts], and is then requeued
//     along with the key's whole backlog.
//   - If the sidecar has become passive, it is requeued with the backlog immediately.
//   - If this sidecar is locked out of the key anyway, it is requeued with the backlog after the
//     longer of the two timeouts.
//
// An earlier job that was purged, or taken by a consumer without a sidecar, looks the same as a job
// that no consumer takes. The deferred job therefore overtakes it in the store before the backlog
// is requeued.

// A deferred job polls its key's positions at an interval of one tenth of the time it has waited,
// clamped to these bounds. Later jobs wait 2 seconds for a requeued job, so even the longest
// interval preserves the order.
const (
	minPositionPollPause = 10 * time.Millisecond
	maxPositionPollPause = time.Second
)

// ErrRequeueBacklog is returned by [Job.Await] for a job whose requeue was deferred. The caller
// must now requeue that job, along with all later deferred jobs for the same key.
var ErrRequeueBacklog = errors.New("all deferred jobs for this key must be requeued together")

// DeferTimeouts limit how long a job's requeue is deferred while its key is free, but no consumer
// fetches the key's earlier job from the queue.
type DeferTimeouts struct {
	// Contended applies while some consumer holds a later job for the key, which may prevent that
	// consumer from fetching the earlier job. Idle applies otherwise.
	Contended, Idle time.Duration
}

// deferredRequeue is the state of a job whose consumer is gone and whose requeue has been
// postponed; see [Job.DeferRequeue].
type deferredRequeue struct {
	DeferTimeouts
	// began is when DeferRequeue was called, on the boot clock.
	began time.Duration
	// cancelAcquire cancels the job's wait for the lease. It is nil while the job is waiting for
	// earlier jobs instead.
	cancelAcquire context.CancelFunc
	// overtakes is set once this job stops waiting for an earlier, requeued job, because no
	// consumer fetched that job within the Idle timeout. The earlier job may no longer exist. The
	// store keeps expecting it until a later job has been granted the lease.
	overtakes bool
}

// deferredJobs is the state shared by all jobs of one key whose requeues are deferred.
type deferredJobs struct {
	// first is the key's oldest deferred job. Its requeue marker holds the position for all of the
	// key's deferred jobs.
	first *job
	// lastRequeued is the digest of the deferred job that was requeued most recently.
	lastRequeued string
	// missing is the delivery time of the earlier, requeued job that the deferred jobs are waiting
	// for.
	missing time.Time
	// foundAt is when the store first listed the missing job. lastInUse is when the key was last in
	// use. lastUncontended is the last time at which either the key was in use, or no later job was
	// waiting for it. All are on the boot clock.
	foundAt, lastInUse, lastUncontended time.Duration
}

// DeferRequeue implements [Job].
func (j *job) DeferRequeue(p DeferTimeouts) {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	j.deferred, j.waitReason = &deferredRequeue{DeferTimeouts: p, began: j.t.now()}, whyRequeueDeferred
}

// countsAsRequeued reports whether j is a deferred job that other jobs should treat as already
// requeued, which limits how long they wait for it.
func (j *job) countsAsRequeued() bool {
	first := j.key.deferred.first
	return j.deferred != nil && j.deferred.cancelAcquire == nil && first != nil && first.state != over
}

// awaitDeferredRequeue implements Await for a job whose requeue is deferred. It returns nil once
// the job is next in line for its key.
func (j *job) awaitDeferredRequeue(ctx context.Context, s *deferredRequeue) error {
	t := j.t
	for {
		passive := t.opts.Pool.Passive()
		if passive && !j.arrivedWhilePassive {
			return ErrRequeueBacklog
		}
		if err := j.awaitEarlier(ctx, s); err != nil {
			return err
		}
		missing, err := j.awaitLeaseOrMissingJob(ctx, s)
		cannotRunHere := passive || errors.Is(err, ErrBlockedByStaleAttempt) || errors.Is(err, ErrNeedsOtherReplica)
		switch {
		case s.overtakes && err == nil, cannotRunHere && t.now() >= s.began+s.Idle:
			return ErrRequeueBacklog
		case !missing:
			return err
		}
	}
}

// awaitLeaseOrMissingJob waits for j's lease. Getting the lease shows that j is the key's next job.
// The store may instead be reserving the key for an earlier job that no sidecar has received. In
// that case the wait ends, and missing is true.
func (j *job) awaitLeaseOrMissingJob(ctx context.Context, s *deferredRequeue) (missing bool, err error) {
	acquireCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	j.t.mu.Lock()
	s.cancelAcquire = cancel
	j.key.interruptFrom(j)
	j.t.mu.Unlock()

	err = j.awaitLease(acquireCtx)

	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	s.cancelAcquire = nil
	j.t.wake(j, false)
	if err == nil {
		j.key.deferred.lastRequeued = j.Digest
	}
	return err != nil && acquireCtx.Err() != nil && ctx.Err() == nil, err
}

// onEarlierJobMissing is called when j's key is free, but the store is reserving it for an earlier,
// requeued job that no sidecar has received yet.
func (j *job) onEarlierJobMissing(cause error) {
	j.t.mu.Lock()
	if j.deferred != nil && j.deferred.cancelAcquire != nil && !j.deferred.overtakes {
		j.deferred.cancelAcquire()
	}
	j.t.mu.Unlock()
	j.OnWait(cause)
}

// awaitEarlier blocks until consumers have received all of the key's earlier jobs that were
// deferred or requeued.
func (j *job) awaitEarlier(ctx context.Context, s *deferredRequeue) error {
	if err := j.awaitPosition(ctx); err != nil {
		return j.recordAcquireError(err)
	}
	for {
		pause := maxPositionPollPause
		if j.leadDeferredJobs() {
			var err error
			if pause, err = j.checkEarlier(ctx, s); pause == 0 {
				return err
			}
		}
		select {
		case <-j.wake:
		case <-time.After(pause):
		case <-ctx.Done():
			return errWaits(whyRequeueDeferred, ctx.Err())
		}
	}
}

// leadDeferredJobs reports whether j is the oldest deferred job of its key. If so, it also leaves a
// requeue marker for j in the store.
func (j *job) leadDeferredJobs() bool {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	j.waitReason = whyRequeueDeferred
	if slices.ContainsFunc(j.key.jobs, func(o *job) bool { return o.deferred != nil && o.before(j) }) {
		return false
	}
	j.key.deferred.first = j
	j.markRequeued()
	return true
}

// checkEarlier queries the store for an earlier, requeued job that no consumer has received. It
// returns the delay before the next check, or zero if j should stop waiting.
func (j *job) checkEarlier(ctx context.Context, s *deferredRequeue) (time.Duration, error) {
	t := j.t
	if t.opts.Order == nil {
		return 0, nil
	}
	places, err := t.opts.Order.Places(ctx, j.key.id)
	t.mu.Lock()
	missing := j.key.deferred.updateMissing(places, j.Since, t.now())
	t.mu.Unlock()
	if err != nil {
		return 0, j.recordAcquireError(err)
	}
	if missing.IsZero() {
		return 0, nil
	}
	comesFirst := func(w leaseclient.Turn) bool { return w.Since.Before(missing) }
	inUse := slices.ContainsFunc(places.Waiting, comesFirst) || t.opts.Pool.HasHolder(ctx, j.key.id)

	t.mu.Lock()
	defer t.mu.Unlock()
	all, now := &j.key.deferred, t.now()
	if inUse {
		all.lastInUse = now
	}
	pause := min(max((now-all.foundAt)/10, minPositionPollPause), maxPositionPollPause)
	if inUse || len(places.Waiting) == 0 {
		// If a later job starts waiting before the next poll, count its wait from that poll.
		all.lastUncontended = now + pause
	}
	switch {
	case now >= all.lastUncontended+s.Contended:
		return 0, ErrRequeueBacklog
	case now >= all.lastInUse+s.Idle:
		s.overtakes = true
		return 0, nil
	}
	return pause, nil
}

// updateMissing finds the oldest requeued job that was delivered before since. It returns that
// job's delivery time, or zero if there is none. It skips jobs that a later job has already
// overtaken, because they may no longer exist. The exception is the job whose postponed requeue
// this sidecar carried out last.
func (all *deferredJobs) updateMissing(places leaseclient.Places, since time.Time, now time.Duration) (missing time.Time) {
	foreign := func(r leaseclient.ReturnedJob) bool { return r.Digest != all.lastRequeued }
	// The store also lists the deferred job's own requeue marker, with its time rounded to
	// microseconds. Subtract a microsecond to exclude that marker.
	earliest := since.Add(-time.Microsecond)
	for _, r := range slices.Concat(places.Returned, slices.DeleteFunc(places.Overtaken, foreign)) {
		if r.Since.Before(earliest) {
			earliest, missing = r.Since, r.Since
		}
	}
	if !missing.Equal(all.missing) {
		all.missing, all.foundAt, all.lastInUse, all.lastUncontended = missing, now, now, now
	}
	return missing
}
