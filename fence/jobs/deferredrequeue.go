package jobs

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Package dispatch delays the requeue of a job that a quorum queue has counted too often. For other jobs, a staying
// job is a requeued one: the oldest of its target leaves its note, and none reports a place. So it never stops another job for
// more than 2 s. The oldest one reads the places in the store:
//
//	it finds                                           the job
//	no earlier job that is requeued                    awaits the lease, and goes back alone when it gets that lease
//	an earlier one, while the target is in use         waits
//	an earlier one that nobody takes                   waits for [DeferTimeouts], and goes back with its whole line
//	that the sidecar has become passive                goes back with its line at once
//	that this sidecar may not run the target anyway    goes back with its line after the longer patience
//
// A job that is purged, or that a consumer without a sidecar takes, looks like one that nobody takes. So the staying job
// overtakes it in the store before the line goes back.

// The pause between two reads of a target's places is a tenth of the wait so far, within these bounds. Later jobs wait for
// a requeued one for 2 s, so the longest pause keeps the order.
const (
	minPositionPollPause = 10 * time.Millisecond
	maxPositionPollPause = time.Second
)

// ErrRequeueBacklog ends the wait of a staying job. The caller requeues it together with the later staying jobs of its target.
var ErrRequeueBacklog = errors.New("the staying jobs of this target go back together")

// DeferTimeouts is how long a staying job waits while its target is free, and no consumer takes an earlier job from the queue.
type DeferTimeouts struct {
	// Contended applies while any consumer has a later job of the target, which may keep it from fetching the earlier one.
	Contended, Idle time.Duration
}

// deferredRequeue is the state of a job whose consumer has ended; see [Job.Stay].
type deferredRequeue struct {
	DeferTimeouts
	// began is the boot time of the call of Stay.
	began time.Duration
	// cancelAcquire cancels the wait for the lease. It is nil while the job waits for earlier jobs instead.
	cancelAcquire context.CancelFunc
	// overtakes is set once nobody has taken an earlier job for the whole patience. That job may be gone, and only a grant makes
	// the store stop waiting for it.
	overtakes bool
}

// deferredJobs is what the staying jobs of a target have in common.
type deferredJobs struct {
	// first is the oldest one. Its note in the store keeps the place of all.
	first *job
	// lastRequeued is the digest of the one that has gone back last.
	lastRequeued string
	// missing is the delivery time of the requeued job that they wait for.
	missing time.Time
	// These are the boot times at which that job was found, the target was last in use, and no later job was waiting.
	foundAt, lastInUse, lastUncontended time.Duration
}

// DeferRequeue implements [Job].
func (j *job) DeferRequeue(p DeferTimeouts) {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	j.deferred, j.waitReason = &deferredRequeue{DeferTimeouts: p, began: j.t.now()}, whyRequeueDeferred
}

// countsAsRequeued reports whether j is a staying job for which other jobs wait only as long as for a requeued one.
func (j *job) countsAsRequeued() bool {
	first := j.key.deferred.first
	return j.deferred != nil && j.deferred.cancelAcquire == nil && first != nil && first.state != over
}

// awaitDeferredRequeue is Await for a staying job.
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

// awaitLeaseOrMissingJob waits for the lease, which shows that the job's turn has come. It gives up when an earlier job is missing.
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

// onEarlierJobMissing is called while the target is free, and kept for an earlier job that no sidecar has.
func (j *job) onEarlierJobMissing(cause error) {
	j.t.mu.Lock()
	if j.deferred != nil && j.deferred.cancelAcquire != nil && !j.deferred.overtakes {
		j.deferred.cancelAcquire()
	}
	j.t.mu.Unlock()
	j.OnWait(cause)
}

// awaitEarlier waits until consumers have taken all earlier jobs that stay or were requeued.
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

// leadDeferredJobs reports whether j is the oldest staying job of its target. That job leaves its note in the store.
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

// checkEarlier looks for an earlier job that no consumer has taken. It returns the pause before the next check, or zero if the
// wait is over.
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
		all.lastUncontended = now + pause // a job that begins to wait during the pause counts from its end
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

// updateMissing returns the delivery time of the oldest requeued job before since, or zero. An overtaken job may be gone for good,
// so it counts only if it has just left this stay.
func (all *deferredJobs) updateMissing(places leaseclient.Places, since time.Time, now time.Duration) (missing time.Time) {
	foreign := func(r leaseclient.ReturnedJob) bool { return r.Digest != all.lastRequeued }
	// The store rounds times to microseconds, and has the staying job's own note, too.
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
