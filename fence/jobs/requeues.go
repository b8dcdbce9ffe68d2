package jobs

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/leaseclient"
)

// When a worker requeues a job, it doesn't say why. The table therefore keeps each requeue pending
// for a moment, and then decides whether it counts as a failure for the job_failing alert and for
// max_requeues. That depends on what happened during or just after the attempt:
//
//	what happened                                                      job_failing   max_requeues
//	none of the following                                              counts        counts
//	one frame requeued several jobs                                    counts        -
//	the channel closed, or the sidecar delayed closing another one     counts        -
//	CouchDB responded with 500, or is still processing a request       counts        -
//	the worker cancelled a consumer on the channel                     -             -
//	the sidecar is retrying the job, or the lease was lost             -             -
//	a server was down, or the sidecar stalled, stopped or is passive   -             -
//
// Requeues that the sidecar initiates, or that result from a closed channel, never count.
// maxrequeues.go enforces max_requeues.

// requeuePendingTime is how long the table waits before deciding whether a worker's requeue counts
// as a failure. The delay is needed because, on shutdown, pika requeues the jobs in its buffer
// before it cancels their consumer.
const requeuePendingTime = 200 * time.Millisecond

// Requeues is the interface through which the RabbitMQ adapter reports the events that determine
// whether a worker's requeue counts as a failure. See also [Job.RecordWorkerRequeue].
type Requeues interface {
	// RecordUnfencedRequeue records that the worker requeued a job without a lease while its
	// consumer was still active. RecordUnfencedEnd records that the worker acknowledged or rejected
	// such a job.
	RecordUnfencedRequeue(UnfencedJob)
	RecordUnfencedEnd(UnfencedJob)
	// RecordConsumerCancel records that the worker cancelled a consumer on the given
	// [Request.Channel]. That channel's pending requeues then don't count as failures.
	RecordConsumerCancel(channel uint64)
	// RecordChannelClose records that one of the worker's channels is closing, or may close without
	// the sidecar noticing. That channel's pending requeues then don't count toward max_requeues.
	RecordChannelClose(channel uint64)
	// RecordOutage records that RabbitMQ is unreachable or slow. Requeues during an outage don't
	// count as job failures.
	RecordOutage()
}

// UnfencedJob is a redelivered message for which the sidecar acquired no lease. First deliveries of
// such messages aren't tracked, so that healthy messages add no overhead.
type UnfencedJob struct {
	Label
	// Key identifies the message. It includes the lock that the acknowledgment requires, if there
	// is one.
	Key     alerts.JobKey
	Channel uint64
	// Began is when the worker received the message.
	Began time.Time
}

// FailingJob describes a job that the worker keeps requeuing; see [Table.FailingJobs].
type FailingJob = alerts.FailingJob

// requeueCounting classifies a requeue by whether it counts as a job failure. The higher the value,
// the more certain it is that the job itself failed.
type requeueCounting uint8

const (
	notCounted requeueCounting = iota
	// countedForAlert means that the requeue counts toward the job_failing alert, but not toward
	// max_requeues.
	countedForAlert
	// countedForLimit means that the requeue counts toward both the job_failing alert and
	// max_requeues.
	countedForLimit
)

// pendingRequeue is a requeue by the worker, for which the table hasn't decided yet whether it
// counts as a job failure.
type pendingRequeue struct {
	job FailingJob
	// token is the fencing token of the requeued attempt. refusal describes a write that was
	// refused during that attempt, if any.
	token   uint64
	refusal string
	// isFirst is set if the requeued attempt was the first time that any worker received the
	// message.
	isFirst bool
	channel uint64
	// began is when the attempt started. due is when the requeue will be classified, on the boot
	// clock, and is [never] until the attempt has ended.
	began time.Time
	due   time.Duration
	// atMost limits how this requeue can still be counted. For example, [countedForAlert] means
	// that it can no longer count toward max_requeues.
	atMost requeueCounting
	// jobEnded is set if a later delivery of the job was acknowledged or rejected while this
	// requeue was pending.
	jobEnded bool
	// delayed holds back the job's requeue marker. It is nil unless the queue's rule sets
	// max_requeues.
	delayed *delayedMarker
}

// RecordWorkerRequeue implements [Job].
func (j *job) RecordWorkerRequeue(alone bool) {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if j.state != atWorker || j.requeued || j.Digest == "" {
		return
	}
	pending := &pendingRequeue{
		job:     FailingJob{Label: j.label(), Key: j.messageKey(), Requeues: 1, MaxRequeues: j.Decision.MaxRequeues},
		token:   j.ref.Token,
		isFirst: !j.Redelivered || j.marker.Fresh,
		channel: j.Channel,
		began:   time.Now().Add(j.attempt.deliveredAt - t.now()),
		due:     never,
		atMost:  countedForAlert,
	}
	pending.job.Cancellable = j.isCancellable()
	pending.job.VHost = j.VHost
	pending.job.FirstDelivered = j.marker.Since
	if alone && j.Decision.OnePerKey {
		pending.atMost = countedForLimit
		pending.delayed = j.newDelayedMarker()
	}
	j.pendingRequeue = pending
	t.pendingRequeues = append(t.pendingRequeues, pending)
}

func (j *job) messageKey() alerts.JobKey { return alerts.JobKey{Lock: j.key.id, Digest: j.Digest} }

// attemptEnd describes how an attempt ended, in just enough detail to count requeues.
type attemptEnd uint8

const (
	// interrupted means that the sidecar is retrying the job, or that the attempt's channel closed.
	interrupted attemptEnd = iota
	requeuedByWorker
	// endedByWorker means that the worker has acknowledged or rejected the job.
	endedByWorker
)

func (r *openAttempt) end(retryCause RetryCause) attemptEnd {
	switch {
	case retryCause != NoRetry:
		return interrupted
	case r.ackedOrRejected():
		return endedByWorker
	case r.channelClosed:
		return interrupted
	}
	return requeuedByWorker
}

// attemptEnded updates the requeue counting when an attempt ends. If the worker requeued the job,
// it starts the delay before that requeue is classified. If the worker acknowledged or rejected the
// job, it resets the job's count of consecutive requeues. r is used only for the error text shown
// to operators. t.mu must be held.
func (j *job) attemptEnded(end attemptEnd, r Record) {
	t := j.t
	pending := j.pendingRequeue
	j.pendingRequeue = nil
	switch {
	case pending != nil && end == requeuedByWorker:
		pending.refusal = r.Refusal
		pending.setError(r.Error)
		pending.due = t.now() + requeuePendingTime
		// Check server health now, because a slow request that is still in flight may complete
		// before the requeue is classified.
		if t.waits.Health.WorstSince(pending.began) != outage.Healthy {
			pending.atMost = min(pending.atMost, countedForAlert)
		}
	case pending != nil:
		t.decideRequeues(func(o *pendingRequeue) bool { return o == pending }, notCounted)
	case j.Redelivered && end == endedByWorker:
		t.jobEnded(j.messageKey())
	}
}

// setError sets the requeued job's error text to the worker's error, followed by the description of
// any refused write that may have caused it.
func (pending *pendingRequeue) setError(ofWorker string) {
	pending.job.Error = cmp.Or(ofWorker, pending.refusal)
	if ofWorker != "" && pending.refusal != "" {
		pending.job.Error += "; " + pending.refusal
	}
}

// amendPendingRequeue copies the error from r to the requeue of the same attempt, if that requeue
// is still pending. t.mu must be held.
func (t *Table) amendPendingRequeue(r Record) {
	if r.Error == "" {
		return
	}
	for _, pending := range slices.Backward(t.pendingRequeues) {
		if pending.job.Label == r.Label && pending.job.Key.Lock == r.Lock && pending.token == r.Token {
			pending.setError(r.Error)
			return
		}
	}
}

// jobEnded resets a job's count of consecutive requeues. If one of the job's requeues is still
// pending, the reset is postponed until that requeue has been classified. t.mu must be held.
func (t *Table) jobEnded(key alerts.JobKey) {
	for _, pending := range slices.Backward(t.pendingRequeues) {
		if pending.job.Key == key {
			pending.jobEnded = true
			return
		}
	}
	t.alerts.RecordJobEnd(key)
}

// RecordUnfencedRequeue implements [Requeues].
func (t *Table) RecordUnfencedRequeue(j UnfencedJob) {
	const withFirstDelivery = 2
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pendingRequeues = append(t.pendingRequeues, &pendingRequeue{
		job:     FailingJob{Label: j.Label, Key: j.Key, Requeues: withFirstDelivery},
		channel: j.Channel,
		began:   j.Began,
		due:     t.now() + requeuePendingTime,
		atMost:  countedForAlert,
	})
	t.startChecks()
}

// RecordUnfencedEnd implements [Requeues].
func (t *Table) RecordUnfencedEnd(j UnfencedJob) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.jobEnded(j.Key)
}

// RecordConsumerCancel implements [Requeues].
func (t *Table) RecordConsumerCancel(channel uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.decideRequeues(func(pending *pendingRequeue) bool { return pending.channel == channel }, notCounted)
}

// RecordChannelClose implements [Requeues]. The channel's pending requeues still count toward
// job_failing, because a worker that is shutting down is indistinguishable from one that exits
// after every failure.
func (t *Table) RecordChannelClose(channel uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, pending := range t.pendingRequeues {
		if pending.channel == channel {
			pending.atMost = min(pending.atMost, countedForAlert)
			t.sendMarker(pending, countedForAlert)
		}
	}
}

// RecordShutdown records that the sidecar or its child process is shutting down. From then on,
// requeues don't count as failures, because the worker may be requeuing healthy jobs.
func (t *Table) RecordShutdown() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shuttingDown = true
}

// RecordOutage implements [Requeues].
func (t *Table) RecordOutage() { t.waits.Health.Record(outage.Down) }

// decideRequeues classifies, counts and removes the pending requeues for which selects returns
// true. No requeue is classified higher than atMost. t.mu must be held.
func (t *Table) decideRequeues(selects func(*pendingRequeue) bool, atMost requeueCounting) {
	t.pendingRequeues = slices.DeleteFunc(t.pendingRequeues, func(pending *pendingRequeue) bool {
		if !selects(pending) {
			return false
		}
		counted := min(atMost, t.countingOf(pending))
		t.sendMarker(pending, counted)
		if counted != notCounted {
			pending.job.Countable = counted == countedForLimit
			t.alerts.RecordRequeue(pending.job, pending.isFirst)
		}
		if pending.jobEnded {
			t.alerts.RecordJobEnd(pending.job.Key)
		}
		return true
	})
}

// countingOf returns the highest classification that a pending requeue can receive. An outage, a
// shutdown or a lost lease lowers it, because the job may then not be at fault.
func (t *Table) countingOf(pending *pendingRequeue) requeueCounting {
	switch trouble := t.waits.Health.WorstSince(pending.began); {
	case t.shuttingDown, trouble == outage.Down, t.opts.Pool.Passive(), pending.delayed.leaseEnded():
		return notCounted
	case trouble == outage.Degraded:
		return min(pending.atMost, countedForAlert)
	}
	return pending.atMost
}

// recordServerFault updates the server health after a failed write. The HTTP status alone isn't
// enough for this, because a bulk request can return 201 even though some of its documents failed.
func (t *Table) recordServerFault(f Fault) {
	switch f {
	case ServerDown:
		t.waits.Health.Record(outage.Down)
	case ServerFailed:
		t.waits.Health.Record(outage.Degraded)
	default:
	}
}

// Health implements [Results].
func (t *Table) Health() *outage.Health { return &t.waits.Health }

// FailingJobs returns the jobs that the worker has requeued at least the given number of times in a
// row, highest count first.
func (t *Table) FailingJobs(least int) []FailingJob {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.FailingJobs(least)
}

// hasMessage reports whether the given message is currently waiting in the sidecar or is at the
// worker. t.mu must be held.
func (t *Table) hasMessage(key alerts.JobKey) bool {
	isIt := func(j *job) bool { return j.Digest == key.Digest && j.state < stale }
	return key.Lock != leaseclient.Identity{} && slices.ContainsFunc(t.jobsOf(key.Lock), isIt)
}
