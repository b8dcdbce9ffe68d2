package jobs

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/leaseclient"
)

// Jobs with the same key get their leases oldest first, and each job gets its own lease. The
// [Table] enforces that order within one sidecar. This file extends it across sidecars, through the
// lease store ([leaseclient.Turns]):
//
//   - A job sends its delivery time with its lease request. The store refuses the request while
//     another sidecar is reporting an earlier job. Jobs only ever wait for earlier jobs, so they
//     can't deadlock.
//   - A sidecar reports the oldest waiting job of each key whenever that job changes, and again
//     once a second. A job that gets its lease immediately needs no report.
//   - A job that is about to be retried holds on to its lease until the store has recorded its
//     position, so that a later job can't start in between.
//   - After a store outage, jobs wait one second, which gives the other sidecars time to report
//     their own jobs.
//   - A sidecar that requeues a job leaves a requeue marker in the store, under the message's
//     digest. The marker records the job's position, whether a worker has seen the job, and its
//     timeout and requeue counts. The sidecar that receives the redelivery claims the marker before
//     it requests the lease. If the marker moves the job forward, any pending request with a later
//     position starts over.
//   - Later jobs in the sidecar that leaves a requeue marker wait until the store has that marker.
//
// Clients that don't take part in this ordering, such as users of the lease API, could starve on a
// busy key. A sidecar therefore leaves a busy key free for a moment once a second; see maxStreak.
// Under FENCERIDER_CONCURRENCY, the sidecar skips that pause if the store shows that no such client
// has requested the key recently.

const (
	// reportEvery is how often a key's oldest waiting job is reported to the store.
	// reportRetryDelay is the shorter delay that applies after a report has failed, or has found no
	// requeue marker for a redelivered job.
	reportEvery      = leaseclient.TurnLifetime / 3
	reportRetryDelay = 200 * time.Millisecond
	// outageCatchUp is how long a key's jobs keep waiting once the store replies again after an
	// outage. It gives the other sidecars time to report their own waiting jobs. The sidecar
	// assumes an outage if one of its reports fails, or takes at least
	// [outage.Latency.OutageThreshold].
	outageCatchUp = time.Second
	// slowGrant is how long a lease request can be pending before its job counts as waiting and is
	// reported to the store.
	slowGrant = 250 * time.Millisecond
	// maxPositions limits how many keys a sidecar reports to the store, because each key costs one
	// store call per second. The periodic check offers free slots to the keys with the oldest
	// waiting jobs first.
	maxPositions = 256
	// maxMarkers limits how many unsent requeue markers a key can accumulate. It equals the largest
	// prefetch count that AMQP allows.
	maxMarkers = math.MaxUint16
	// reportRetryTimeout is how long failed reports to the store are retried for a key that has no
	// jobs left.
	reportRetryTimeout = time.Minute
	// closeReportTimeout is how long [Table.Close] waits for unfinished reports to the store.
	closeReportTimeout = time.Second
)

// orderState is the per-job state that preserves a job's position among the jobs of its key, across
// sidecars.
type orderState struct {
	// waited is set if the job didn't get its lease immediately. A key is normally reported to the
	// store only once one of its jobs has waited, so an uncontended key costs no reports.
	waited bool
	// busyRequests counts the job's lease requests that have found the key busy.
	busyRequests int
	// markerRequested is set once the store has been asked for a requeue marker from an earlier
	// delivery of this message. marker is the result, or zero if the store had none.
	markerRequested bool
	marker          leaseclient.ReturnedJob
	// pausedUntil is set when the lease is refused because an operator recently revoked or
	// force-released it. Until this time on the boot clock, the job is assumed to be still locked
	// out of its key; see [job.lockedOutTooLong].
	pausedUntil time.Duration
	// ran is set once this delivery has been handed to the worker. requeued is set once the job
	// gives up its position here, because its message is being requeued or was cancelled.
	ran, requeued bool
	// retriedHere is set once this sidecar has queued the job for a retry; see [job.ScheduleRetry].
	retriedHere bool
	// interrupt cancels the job's pending lease request. It is nil if there is no such request.
	interrupt context.CancelFunc
}

// waitReporter is the per-key state of the reports that tell the lease store which job is waiting
// in this sidecar.
type waitReporter struct {
	// reported is the position that the store currently has for this sidecar: the delivery time of
	// its oldest waiting job, or zero. markers lists the requeue markers that are still to be sent.
	reported time.Time
	markers  []leaseclient.ReturnedJob
	// retainedLeases holds the leases of retried or requeued jobs until the store has recorded
	// those jobs' positions; see [waitReporter.retainUntilReported].
	retainedLeases []fence.Handle
	// ofCancelledConsumers lists the jobs of cancelled consumers. They are reported to the store
	// even if they never waited, the sidecar is passive, or maxPositions has been reached.
	ofCancelledConsumers []*job
	// running is set while a goroutine is sending reports. err is the result of the last report,
	// and failures counts all failed reports so far.
	running  bool
	err      error
	failures uint64
	// These times are on the boot clock:
	//   - next is when the next periodic report is due.
	//   - sent is when the latest report was started. It is set before the report waits for a free
	//     slot (see maxReports), because the store doesn't know the job's position during that wait
	//     either.
	//   - replied is when a report last succeeded. It starts out as the arrival time of the key's
	//     first job.
	next, sent, replied time.Duration
	// caughtUp is when the outageCatchUp wait after a store outage is over, on the boot clock. It
	// is zero if there is no such wait.
	caughtUp time.Duration
	// delayedMarkers counts the requeue markers that are held back until the table knows whether
	// their requeues count toward max_requeues; see [delayedMarker].
	delayedMarkers int
}

// inOutage reports whether the store is unavailable or has only just recovered. In either case, it
// may not know about earlier jobs that are waiting in other sidecars.
func (w *waitReporter) inOutage(now time.Duration, latency *outage.Latency) bool {
	return w.err != nil || w.running && now >= w.sent+latency.OutageThreshold(now) || now < w.caughtUp
}

// idle reports whether there is nothing left to send, and the store no longer lists this sidecar as
// waiting for the key.
func (w *waitReporter) idle() bool {
	return !w.running && w.err == nil && w.reported.IsZero() && len(w.markers)+len(w.retainedLeases)+w.delayedMarkers == 0
}

// hasUnsentMarkerBefore reports whether the store has yet to confirm the requeue marker of a job
// that was delivered before since. Until then, later jobs in this sidecar must not request the
// lease. Their requests could reach the store before the marker, and the store doesn't make a
// sidecar wait for its own reported position.
//
// It returns false while a lease is retained, because that lease already keeps later jobs out.
func (w *waitReporter) hasUnsentMarkerBefore(since time.Time) bool {
	isEarlier := func(m leaseclient.ReturnedJob) bool { return m.Since.Before(since) }
	return len(w.retainedLeases) == 0 && slices.ContainsFunc(w.markers, isEarlier)
}

// retainUntilReported postpones the release of a job's lease until the store has recorded the job's
// position. Otherwise a later job for the same key could start first. The caller must replace the
// job's handle with the returned one.
func (w *waitReporter) retainUntilReported(h fence.Handle) fence.Handle {
	w.retainedLeases = append(w.retainedLeases, h)
	return retainedHandle{h}
}

// retainedHandle replaces a job's lease handle after [waitReporter.retainUntilReported]. Its
// Release does nothing, because [waitReporter.release] releases the lease later.
type retainedHandle struct{ fence.Handle }

func (retainedHandle) Release(fence.Linger) {}

// release releases the n oldest leases that [waitReporter.retainUntilReported] is holding.
func (w *waitReporter) release(n int) {
	for _, h := range w.retainedLeases[:n] {
		h.Release(fence.LingerNone)
	}
	w.retainedLeases = w.retainedLeases[n:]
}

// before reports whether j was delivered before o.
func (j *job) before(o *job) bool { return byPosition(j, o) < 0 }

// blocksLaterJobs reports whether later jobs for the same key must wait for j, both in this sidecar
// and in others.
func (j *job) blocksLaterJobs() bool {
	toRun := j.state < atWorker || j.expiredInOutage
	return toRun && j.Digest != "" && !j.requeued && j.MayUse(j.key.id)
}

// shouldClaimMarker reports whether j should ask the store for a requeue marker, because j is a
// redelivery and the sidecar that requeued it may have left one.
func (j *job) shouldClaimMarker() bool {
	return j.t.opts.Order != nil && j.Redelivered && !j.ran && j.marker.Digest == "" && j.blocksLaterJobs()
}

// mayGetMarker reports whether j may still get a requeue marker from the store, which would restore
// its position from before the requeue. Once it has returned false for a job, it never returns true
// again.
func (j *job) mayGetMarker() bool {
	markerPending := j.Redelivered && !j.ran && j.marker.Digest == "" && j.Digest != ""
	return markerPending && !(j.markerRequested && j.claimExpired(j.t.now()))
}

// claimExpired reports whether j arrived so long ago that its requeue marker, if it hasn't reached
// the store by now, is no longer expected.
func (j *job) claimExpired(now time.Duration) bool { return now >= j.since+leaseclient.TurnLifetime }

// positionUnknown reports whether j is a redelivery whose requeue marker hasn't been requested yet.
// Until then j's position is uncertain, because the marker may move it forward.
func (j *job) positionUnknown() bool { return j.shouldClaimMarker() && !j.markerRequested }

// positionOf returns the position to send with j's lease request, or nil if j doesn't take part in
// the ordering across sidecars.
func (t *Table) positionOf(j *job) *leaseclient.Turn {
	if t.opts.Order == nil || j.Digest == "" {
		return nil
	}
	// Jobs that share a lease also share one request, so use the earliest of their positions.
	first := j
	for _, o := range j.key.active {
		if o.state == acquiring && o.before(first) {
			first = o
		}
	}
	// Under FENCERIDER_CONCURRENCY, the job's position may not be in the store yet. Tell the store
	// that the position will be reported if the key turns out to be busy.
	willReport := j.Concurrency > 0 && t.positions < maxPositions
	return &leaseclient.Turn{Waiter: t.opts.Waiter, Since: first.Since, WillReport: willReport}
}

// oldestWaiting returns the position to report to the store: the delivery time of the key's oldest
// waiting job. It returns zero, which gives up the position, in these cases:
//
//   - None of the key's jobs has had to wait.
//   - The oldest job may be overtaken; see [job.mayBeOvertaken].
//   - The sidecar is passive, so other sidecars shouldn't wait for it.
//   - This sidecar has been unable to run one of the jobs for too long; see [job.lockedOutTooLong].
//
// None of these cases applies while a cancelled consumer still has a job for the key.
//
// A sidecar that is cut off from the store doesn't block the others for long, because its position
// expires after [leaseclient.TurnLifetime].
func (k *keyState) oldestWaiting(pool Pool) time.Time {
	since := k.reporter.oldestOfCancelledConsumers()
	leaving, waited := !since.IsZero(), false
	for _, j := range k.byPosition {
		if !j.blocksLaterJobs() || j.countsAsRequeued() {
			continue
		}
		if since.IsZero() && j.mayBeOvertaken() {
			break
		}
		if since.IsZero() || j.Since.Before(since) {
			since = j.Since
		}
		if waited = j.waited; waited {
			break
		}
	}
	if leaving {
		return since
	}
	if !waited || pool.Passive() || slices.ContainsFunc(k.active, (*job).lockedOutTooLong) {
		return time.Time{}
	}
	return since
}

// reportDue reports whether a report for the key should be sent to the store now. isRefresh is true
// if that report is merely periodic or retries a failed report, as opposed to announcing a change.
func (t *Table) reportDue(k *keyState) (due, isRefresh bool) {
	w := &k.reporter
	if w.delayedMarkers > 0 {
		return false, false
	}
	if w.err != nil {
		return t.now() >= w.next, true
	}
	since := k.oldestWaiting(t.opts.Pool)
	if w.reported.IsZero() && !w.running && t.positions >= maxPositions && len(w.ofCancelledConsumers) == 0 {
		since = time.Time{}
	}
	changed := !since.Equal(w.reported) || len(w.markers)+len(w.retainedLeases) > 0
	if changed || slices.ContainsFunc(k.markerUnrequested, (*job).positionUnknown) {
		return true, false
	}
	return !since.IsZero() && t.now() >= w.next, true
}

// report must be called after every change to a key's jobs. It starts a report to the store if one
// is due, and schedules the key for the next periodic check. t.mu must be held.
func (t *Table) report(k *keyState) {
	t.schedule.schedule(k, atNextCheck)
	t.startReport(k)
}

// startReport starts a goroutine that sends the key's reports, if one is due and no such goroutine
// is running. If the table is closed or has no store to report to, startReport drops the unsent
// requeue markers and releases the retained leases instead. t.mu must be held.
func (t *Table) startReport(k *keyState) {
	w := &k.reporter
	if t.opts.Order == nil || t.closed {
		w.markers = nil
		w.release(len(w.retainedLeases))
		return
	}
	if w.running {
		return
	}
	due, isRefresh := t.reportDue(k)
	if !due || isRefresh && t.pacing.refreshes >= maxRefreshes {
		return
	}
	if isRefresh {
		t.pacing.refreshes++
	}
	w.running, w.sent = true, t.now()
	t.schedule.schedule(k, atNextCheck)
	if w.reported.IsZero() {
		t.positions++
	}
	t.reports.Go(func() {
		if t.pacing.reports.Acquire(t.ctx, 1) == nil {
			defer t.pacing.reports.Release(1)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.sendReports(k)
		if w.running = false; isRefresh {
			t.pacing.refreshes--
		}
	})
}

// sendReports sends reports for k to the store until no more are due. t.mu must be held, and is
// released during each call to the store.
func (t *Table) sendReports(k *keyState) {
	for due, _ := t.reportDue(k); due && t.ctx.Err() == nil; due, _ = t.reportDue(k) {
		t.reportOnce(k)
		k.reporter.sent = t.now()
	}
}

// reportOnce sends one report to the store, with k's position, its unsent requeue markers, and its
// claims for markers. t.mu must be held, and is released during the call to the store.
func (t *Table) reportOnce(k *keyState) {
	w := &k.reporter
	r := leaseclient.TurnReport{
		Identity: k.id, Turn: leaseclient.Turn{Waiter: t.opts.Waiter, Since: k.oldestWaiting(t.opts.Pool)},
		Returned: slices.Clone(w.markers[:min(len(w.markers), leaseclient.MaxTurns)]),
	}
	claimants := k.claimants(t.now())
	for _, j := range claimants {
		r.Claims = append(r.Claims, j.Digest)
		r.Scattered = r.Scattered || j.Scattered
	}
	retained := len(w.retainedLeases)
	t.mu.Unlock()
	claimed, err := t.opts.Order.ReportTurn(t.ctx, r)
	t.mu.Lock()

	now := t.now()
	defer k.wake()
	if err != nil {
		w.err, w.next = err, now+reportRetryDelay
		w.failures++
		return
	}
	t.reportLatency.Record(w.sent, now)
	if w.inOutage(now, &t.reportLatency) && now >= w.caughtUp {
		w.caughtUp = now + outageCatchUp
	}
	w.err, w.reported, w.replied, w.next = nil, r.Turn.Since, now, now+reportEvery
	w.markers = w.markers[len(r.Returned):]
	w.release(min(retained, len(w.retainedLeases)))
	for i, j := range claimants {
		j.markerRequested = true
		j.relist()
		if claimed[i].Digest == "" {
			// The sidecar that requeued the message may not have stored its requeue marker yet, so
			// ask again soon.
			w.next = now + reportRetryDelay
			continue
		}
		if w.reported.IsZero() || claimed[i].Since.Before(w.reported) {
			w.reported = claimed[i].Since
		}
		j.applyRequeueMarker(claimed[i])
	}
}

// claimants returns, in arrival order, the redelivered jobs whose requeue markers the next report
// should fetch from the store. If they don't all fit in one report, jobs that have never asked for
// a marker go before jobs that are asking again.
func (k *keyState) claimants(now time.Duration) []*job {
	for _, j := range slices.Clone(k.markerPending[:k.expiredClaims(now)]) {
		j.relist()
	}
	all := firstClaimants(k.markerPending, now)
	if len(all) > leaseclient.MaxTurns && slices.ContainsFunc(k.markerUnrequested, (*job).positionUnknown) {
		all = firstClaimants(k.markerUnrequested, now)
	}
	return all[:min(len(all), leaseclient.MaxTurns)]
}

// expiredClaims counts the jobs at the start of k.markerPending that have asked for a requeue
// marker and no longer expect one.
func (k *keyState) expiredClaims(now time.Duration) (n int) {
	for n < len(k.markerPending) && k.markerPending[n].markerRequested && k.markerPending[n].claimExpired(now) {
		n++
	}
	return n
}

// firstClaimants returns the jobs in list that should claim a requeue marker. It stops at one more
// than fits in a report, so that the caller can detect an overflow.
func firstClaimants(list []*job, now time.Duration) (all []*job) {
	for _, j := range list {
		if j.shouldClaimMarker() && !(j.markerRequested && j.claimExpired(now)) {
			all = append(all, j)
		}
		if len(all) > leaseclient.MaxTurns {
			break
		}
	}
	return all
}

// applyRequeueMarker applies a claimed requeue marker to the redelivered job j, which gets back its
// original position and its timeout and requeue counts. If j has been requeued again in the
// meantime, the marker goes back to the store. t.mu must be held.
func (j *job) applyRequeueMarker(earlier leaseclient.ReturnedJob) {
	if j.requeued {
		j.key.queueMarker(earlier)
		return
	}
	j.marker, j.waited = earlier, true
	j.limit.Resume(earlier.Overruns, earlier.NeverTimedOut)
	j.relist()
	j.OnPositionChange()
	if earlier.Since.Before(j.Since) {
		j.setPosition(earlier.Since)
		j.key.interruptFrom(j)
	}
	if j.Digest == j.key.deferred.lastRequeued {
		// This sidecar requeued j only once j was next in line for its key, so no other job needs
		// to move ahead of it.
		return
	}
	// A redelivered job can lack a requeue marker, for example if its acknowledgment was lost. j's
	// marker has just moved j forward. If the queue delivered such a job before j, move that job
	// forward too, so that j doesn't overtake it. Skip jobs whose requeue is postponed, because
	// they may already have left a marker with their current position.
	for _, o := range j.key.jobs {
		markerPending := o.Redelivered && o.marker.Digest == "" && !o.ran && o.deferred == nil
		if markerPending && o.number < j.number && j.before(o) {
			o.setPosition(j.Since.Add(-time.Duration(j.number - o.number)))
			o.OnPositionChange()
		}
	}
}

// interruptFrom cancels the pending lease requests of j and of every later job, so that they start
// over after j has moved forward. Otherwise they could deadlock: a request with an outdated
// position would wait for a job in another sidecar, which in turn waits for j. t.mu must be held.
func (k *keyState) interruptFrom(j *job) {
	for _, o := range k.active {
		if o.interrupt != nil && !o.before(j) {
			o.interrupt()
		}
	}
}

// queueMarker queues a requeue marker for an upcoming report, or drops it if maxMarkers markers are
// already queued.
//
// The store keeps at most [leaseclient.MaxTurns] markers per key, and evicts those of the oldest
// jobs first. Those jobs still run in order, because [job.applyRequeueMarker] moves them ahead of
// the jobs that have markers. However, they reach the worker with the redelivered flag set, even if
// no worker has seen them before.
func (k *keyState) queueMarker(job leaseclient.ReturnedJob) {
	if len(k.reporter.markers) < maxMarkers {
		k.reporter.markers = append(k.reporter.markers, job)
	}
}

// orderUnknown reports whether j must wait because its position is uncertain: either its requeue
// marker hasn't been requested yet, or the store is in an outage.
func (j *job) orderUnknown() bool {
	return j.positionUnknown() || j.blocksLaterJobs() && j.key.reporter.inOutage(j.t.now(), &j.t.reportLatency)
}

// awaitPosition blocks until j's position among the jobs of its key is known. It returns an error
// if a report to the store fails or ctx is done first.
func (j *job) awaitPosition(ctx context.Context) error {
	t, w := j.t, &j.key.reporter
	t.mu.Lock()
	defer t.mu.Unlock()
	for failures := w.failures; j.orderUnknown(); {
		if w.failures > failures || ctx.Err() != nil {
			return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "deliver", RetryAfter: reportRetryDelay, Err: w.err}
		}
		t.mu.Unlock()
		select {
		case <-j.wake:
		case <-ctx.Done():
		}
		t.mu.Lock()
	}
	return nil
}

// Position implements [Job].
func (j *job) Position() (since time.Time, fresh bool) {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	return j.Since, j.marker.Fresh
}

// RecordRequeue implements [Job].
func (j *job) RecordRequeue() {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	j.attempt.requeue(false)
	j.announceRetry()
	j.markRequeued()
	j.reopenCancelRequest()
}

// markRequeued queues a requeue marker for j, so that the sidecar that receives the redelivery can
// restore j's position. t.mu must be held.
//
// Because of the marker, the store keeps a free key reserved for j for up to 2 seconds. The marker
// also records whether a worker has seen j. If none has, the next sidecar clears the redelivered
// flag. A sidecar that is killed leaves no markers, so its jobs lose their positions and arrive
// flagged as redelivered.
func (j *job) markRequeued() {
	if j.requeued || j.state == over {
		return
	}
	// If j hasn't claimed the marker of an earlier requeue yet, that marker is still in the store
	// and still valid, so j doesn't need a new one.
	if j.Digest != "" && !j.positionUnknown() {
		fresh := !j.ran && (!j.Redelivered || j.marker.Fresh)
		j.leaveMarker(leaseclient.ReturnedJob{
			Digest: j.Digest, Since: j.Since, Fresh: fresh, Overruns: j.limit.Overruns(), NeverTimedOut: j.limit.GrewWithoutTimeout(),
		})
	}
	j.requeued = true
	j.t.report(j.key)
	j.t.wake(j, false)
}
