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

// Jobs of one target get their leases oldest first, each a lease of its own. The table keeps that order within a sidecar,
// and the store keeps it between sidecars ([leaseclient.Turns]):
//
//   - A job requests its lease with the time of its delivery. The store refuses while another sidecar reports an earlier
//     job. Every wait is for an earlier job, so the waits cannot form a cycle.
//   - A sidecar reports the oldest waiting job of each target, after each change and once a second. A job that gets its
//     lease at once needs no report.
//   - A job that runs again keeps its lease until the store has recorded its place in the order.
//   - After an outage a job waits for a second, so that the other sidecars can report, too.
//   - A requeued job leaves a note in the store, under the digest of its message: its place, whether a worker has had it,
//     and how often it has timed out or failed. The next receiver claims the note before it requests the lease. A request
//     that is under way with a later place starts again.
//
// Once a second, a sidecar leaves a busy target free for a moment. Callers that take no turns can acquire the lease then;
// see maxStreak. Under FENCERIDER_CONCURRENCY, the sidecar skips that pause if the store shows
// that no such caller has asked lately.

const (
	// reportEvery is how often a target's oldest waiting job is reported to the store. reportRetryDelay is the delay after a
	// report that has failed, or has not found the note of a redelivered job.
	reportEvery      = leaseclient.TurnLifetime / 3
	reportRetryDelay = 200 * time.Millisecond
	// A report that fails, or reaches [outage.Latency.OutageThreshold], indicates an outage. The target's jobs then wait for
	// outageCatchUp after the next reply, so that the reports of the other sidecars arrive, too.
	outageCatchUp = time.Second
	// slowGrant is how long a job may wait for the grant of its lease before it is reported to the store.
	slowGrant = 250 * time.Millisecond
	// maxPositions bounds the targets whose waiting jobs a sidecar reports, because each target costs one report a second.
	// The targets with the oldest jobs come first.
	maxPositions = 256
	// maxMarkers bounds the notes of a target that wait for a report. It is the largest prefetch.
	maxMarkers = math.MaxUint16
	// reportRetryTimeout is how long failed reports are retried for a target that has no jobs left.
	reportRetryTimeout = time.Minute
	// closeReportTimeout is how long Close waits for the reports that are in flight.
	closeReportTimeout = time.Second
)

// orderState is the state that keeps a job's position among the jobs of its target, across replicas.
type orderState struct {
	// waited is set if the job has not got its lease at once. Only such jobs are reported to the store.
	waited bool
	// busyRequests counts the job's lease requests that have found the key busy.
	busyRequests int
	// markerRequested is set once the store was asked for a note from an earlier delivery of the message. earlier is that note, if
	// there was one.
	markerRequested bool
	marker          leaseclient.ReturnedJob
	// pausedUntil is the boot time until which a refusal after a revocation is assumed to apply.
	pausedUntil time.Duration
	// ran is set once the worker has had the message. requeued is set once the message is being requeued.
	ran, requeued bool
	// retriedHere is set once the job has waited for a further run in this sidecar.
	retriedHere bool
	// interrupt ends the request for the lease. It is set while the pool is asked.
	interrupt context.CancelFunc
}

// waitReporter is the state of the reports that tell the store about a target's waiting jobs.
type waitReporter struct {
	// reported is the delivery time of the oldest waiting job as the store has it, or zero. returned has the notes of
	// requeued jobs that are not yet reported.
	reported time.Time
	markers  []leaseclient.ReturnedJob
	// retainedLeases has the leases of jobs that run again. They are released once the store has recorded the jobs' places.
	retainedLeases []fence.Handle
	// ofCancelledConsumers has the jobs of cancelled consumers. They are always reported.
	ofCancelledConsumers []*job
	// running is set while a report is in flight. err is the error of the last report, and failures counts the failed ones.
	running  bool
	err      error
	failures uint64
	// next, sent and replied are boot times: of the next periodic report, of the latest report, and of the last reply.
	// sent includes the wait for a slot, because the store does not know the position during that wait either.
	// Before the first reply, replied is when the target's first job arrived.
	next, sent, replied time.Duration
	// caughtUp is the boot time at which the wait after an outage ends, or zero if there is no such wait.
	caughtUp time.Duration
	// delayedMarkers counts the notes of pending requeues; see [delayedMarker].
	delayedMarkers int
}

// inOutage reports whether the store is or has just been unavailable, so that it may not know of earlier jobs at other
// sidecars.
func (w *waitReporter) inOutage(now time.Duration, pace *outage.Latency) bool {
	return w.err != nil || w.running && now >= w.sent+pace.OutageThreshold(now) || now < w.caughtUp
}

// idle reports whether nothing is left to report, and the store lists no waiting job of this sidecar for the target.
func (w *waitReporter) idle() bool {
	return !w.running && w.err == nil && w.reported.IsZero() && len(w.markers)+len(w.retainedLeases)+w.delayedMarkers == 0
}

// retainUntilReported delays the release of a job's lease until the store has recorded the job's place in the order. A later job of
// the target could otherwise start first. It returns the job's new handle.
func (w *waitReporter) retainUntilReported(h fence.Handle) fence.Handle {
	w.retainedLeases = append(w.retainedLeases, h)
	return retainedHandle{h}
}

// retainedHandle replaces a job's lease handle after [waitReporter.retainUntilReported]. Its Release does nothing, because [waitReporter.release] releases
// the lease.
type retainedHandle struct{ fence.Handle }

func (retainedHandle) Release(fence.Linger) {}

// release releases the first n leases that were kept for jobs that run again.
func (w *waitReporter) release(n int) {
	for _, h := range w.retainedLeases[:n] {
		h.Release(fence.LingerNone)
	}
	w.retainedLeases = w.retainedLeases[n:]
}

// before reports whether j was delivered before o.
func (j *job) before(o *job) bool { return byPosition(j, o) < 0 }

// blocksLaterJobs reports whether later jobs of the target wait for j, also at other replicas.
func (j *job) blocksLaterJobs() bool {
	toRun := j.state < atWorker || j.expiredInOutage
	return toRun && j.Digest != "" && !j.requeued && j.MayUse(j.key.id)
}

// shouldClaimMarker reports whether j is a redelivery for which the store may have a note from the sidecar that requeued it.
func (j *job) shouldClaimMarker() bool {
	return j.t.opts.Order != nil && j.Redelivered && !j.ran && j.marker.Digest == "" && j.blocksLaterJobs()
}

// mayGetMarker reports whether a report may claim a note for j, at present or later. Once false, it stays false.
func (j *job) mayGetMarker() bool {
	markerPending := j.Redelivered && !j.ran && j.marker.Digest == "" && j.Digest != ""
	return markerPending && !(j.markerRequested && j.claimExpired(j.t.now()))
}

// claimExpired reports whether a note that the store has not had so far is not expected any longer.
func (j *job) claimExpired(now time.Duration) bool { return now >= j.since+leaseclient.TurnLifetime }

// positionUnknown reports whether j is a redelivery whose note the store was not asked for yet. The note may give j an earlier
// place.
func (j *job) positionUnknown() bool { return j.shouldClaimMarker() && !j.markerRequested }

// positionOf returns the turn with which the job requests its lease, or nil if the job has no place in the order across
// sidecars.
func (t *Table) positionOf(j *job) *leaseclient.Turn {
	if t.opts.Order == nil || j.Digest == "" {
		return nil
	}
	// Jobs that share a lease wait for one request.
	first := j
	for _, o := range j.key.active {
		if o.state == acquiring && o.before(first) {
			first = o
		}
	}
	// A job that has given way has no position yet, and gets one if it finds its key busy.
	willReport := j.Concurrency > 0 && t.positions < maxPositions
	return &leaseclient.Turn{Waiter: t.opts.Waiter, Since: first.Since, WillReport: willReport}
}

// oldestWaiting returns the delivery time of a target's oldest waiting job, to be reported to the store. It returns zero if no job
// has had to wait, or if the sidecar is passive.
// So a passive sidecar takes no turns. Neither does a sidecar that alone cannot reach the store, since its places expire.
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

// reportDue reports whether a report about a target must be sent to the store. isRefresh is set if
// that report is only periodic, or is the retry of a failed one.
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

// report is called after each change of a target. It starts a report if one is due, and has the next check look at the target.
// t.mu must be held.
func (t *Table) report(k *keyState) {
	t.schedule.schedule(k, atNextCheck)
	t.startReport(k)
}

// startReport starts a goroutine that sends a target's reports, if one is due. t.mu must be held.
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

// sendReports reports a target until no report is due. t.mu must be held, and is released during
// each call to the store.
func (t *Table) sendReports(k *keyState) {
	for due, _ := t.reportDue(k); due && t.ctx.Err() == nil; due, _ = t.reportDue(k) {
		t.reportOnce(k)
		k.reporter.sent = t.now()
	}
}

// reportOnce sends one report. t.mu must be held, and is released during the call to the store.
func (t *Table) reportOnce(k *keyState) {
	w := &k.reporter
	r := leaseclient.TurnReport{
		Identity: k.id, Turn: leaseclient.Turn{Waiter: t.opts.Waiter, Since: k.oldestWaiting(t.opts.Pool)},
		Returned: slices.Clone(w.markers[:min(len(w.markers), leaseclient.MaxTurns)]),
	}
	claimants := k.claimants(t.now())
	for _, j := range claimants {
		r.Claims = append(r.Claims, j.Digest)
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
			// The note of the sidecar that requeued the message may not have reached the store yet.
			w.next = now + reportRetryDelay
			continue
		}
		if w.reported.IsZero() || claimed[i].Since.Before(w.reported) {
			w.reported = claimed[i].Since
		}
		j.applyRequeueMarker(claimed[i])
	}
}

// claimants returns the jobs whose notes the next report claims, in the order of their arrival. A job repeats its claim only
// if the report has room beside all first claims.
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

// expiredClaims counts the jobs at the start of g.unnoted that have asked for long enough.
func (k *keyState) expiredClaims(now time.Duration) (n int) {
	for n < len(k.markerPending) && k.markerPending[n].markerRequested && k.markerPending[n].claimExpired(now) {
		n++
	}
	return n
}

// firstClaimants returns the jobs of a list that claim a note, up to one more than a report can take.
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

// applyRequeueMarker applies the note from an earlier delivery to a redelivered job: its place in the order, and its count of timeouts.
// t.mu must be held.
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
		return // j was deferred here until it was the next job of its key, so all others come later
	}
	// A job can be redelivered without a note, for example if its acknowledgement was lost. If the queue delivered it before
	// j, it stays ahead of j. A deferred job keeps its position, under which it may have left a requeue marker.
	for _, o := range j.key.jobs {
		markerPending := o.Redelivered && o.marker.Digest == "" && !o.ran && o.deferred == nil
		if markerPending && o.number < j.number && j.before(o) {
			o.setPosition(j.Since.Add(-time.Duration(j.number - o.number)))
			o.OnPositionChange()
		}
	}
}

// interruptFrom ends the requests of j and of later jobs, after j has moved forward. Such a request would wait for a job at
// another replica, which waits for j. t.mu must be held.
func (k *keyState) interruptFrom(j *job) {
	for _, o := range k.active {
		if o.interrupt != nil && !o.before(j) {
			o.interrupt()
		}
	}
}

// queueMarker adds the note of a requeued job to the next reports. The store keeps the notes of the latest jobs, and
// [job.applyRequeueMarker] puts the earlier ones ahead of them.
// The store's limit is [leaseclient.MaxTurns] notes of a target. The earlier jobs of a longer burst have the flag redelivered.
func (k *keyState) queueMarker(job leaseclient.ReturnedJob) {
	if len(k.reporter.markers) < maxMarkers {
		k.reporter.markers = append(k.reporter.markers, job)
	}
}

// orderUnknown reports whether j must wait because its place in the order is uncertain: its note was not fetched yet, or the
// store has an outage.
func (j *job) orderUnknown() bool {
	return j.positionUnknown() || j.blocksLaterJobs() && j.key.reporter.inOutage(j.t.now(), &j.t.reportLatency)
}

// awaitPosition waits until the job's place among the jobs of its target is known. It fails if a report fails or ctx ends.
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

// markRequeued queues a note for the store, so that the next receiver of the message gets the job's place in the order. t.mu
// must be held.
//
// Later jobs wait for a requeued job for 2 s while the target is free. A requeued job that no worker has had is delivered
// without the flag redelivered. A sidecar that is killed leaves no note.
func (j *job) markRequeued() {
	if j.requeued || j.state == over {
		return
	}
	// If this job has not claimed the note of an earlier requeue, that note is still in the store and stays valid.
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
