package jobs

import (
	"cmp"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/leaseclient"
)

// A worker's requeue does not say why it comes. So each requeue is pending for a moment, and
// the table then decides what it counts for:
//
//	during the run, or just after it                                 job_failing   max_requeues
//	nothing of the following                                         counts        counts
//	the frame requeues several jobs                                  counts
//	the channel closes, or the sidecar delays the end of another     counts
//	CouchDB responds with 500, or is still busy with a request       counts
//	the worker cancels a consumer of the channel
//	the sidecar repeats the run, or the lease ends
//	a server is down, or the sidecar stalls, stops or is passive
//
// The sidecar's own requeues, and those of a closed channel, are never pending.
// maxrequeues.go applies max_requeues.

// requeuePendingTime is how long a requeue is pending. pika requeues the jobs in its buffer before it
// cancels their consumer.
const requeuePendingTime = 200 * time.Millisecond

// Requeues lets the RabbitMQ adapter report what it knows of a worker's requeues, apart from
// [Job.RecordWorkerRequeue].
type Requeues interface {
	// RecordUnfencedRequeue records that the worker requeues a job whose consumer is not cancelled. RecordUnfencedEnd records that the worker
	// acknowledges or rejects a job.
	RecordUnfencedRequeue(UnfencedJob)
	RecordUnfencedEnd(UnfencedJob)
	// RecordConsumerCancel records that the worker cancels a consumer. channel is [Request.Channel].
	RecordConsumerCancel(channel uint64)
	// RecordChannelClose records that a channel ends for the worker, or may do so unseen.
	RecordChannelClose(channel uint64)
	// RecordOutage records that RabbitMQ is unreachable or slow. A job that fails meanwhile is not
	// to blame.
	RecordOutage()
}

// UnfencedJob is a redelivered message for which the sidecar has acquired no lease. Its first delivery is not followed, so that a
// healthy message costs nothing.
type UnfencedJob struct {
	Label
	// Key has the lock that the acknowledgement needs, if it needs one.
	Key     alerts.JobKey
	Channel uint64
	// Began is when the worker got the message.
	Began time.Time
}

// FailingJob is an entry of [Table.FailingJobs].
type FailingJob = alerts.FailingJob

// requeueCounting says what a requeue counts for. A higher value makes a failure of the job more certain.
type requeueCounting uint8

const (
	notCounted requeueCounting = iota
	// countedForAlert counts for job_failing alone.
	countedForAlert
	// countedForLimit also counts for max_requeues.
	countedForLimit
)

// pendingRequeue is a worker's requeue whose counting is not decided yet.
type pendingRequeue struct {
	job FailingJob
	// token is that of the run's lease, and refusal describes a refused write of the run.
	token   uint64
	refusal string
	// isFirst is set if no worker has had the message before.
	isFirst bool
	channel uint64
	// began is the start of the run. due is the boot time of the decision;
	// it is [never] until the run has ended.
	began time.Time
	due   time.Duration
	// atMost is the highest counting that is still possible.
	atMost requeueCounting
	// jobEnded is set if the job has since been acknowledged or rejected.
	jobEnded bool
	// delayed is set under max_requeues.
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

// attemptEnd says who has ended a run, as far as the counting of requeues depends on it.
type attemptEnd uint8

const (
	// interrupted means that the sidecar repeats the run, or that the run's channel has closed.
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

// attemptEnded starts the wait for the decision on a requeue, or ends the job's requeues in a row.
// r gives only the texts for operators. t.mu must be held.
func (j *job) attemptEnded(end attemptEnd, r Record) {
	t := j.t
	pending := j.pendingRequeue
	j.pendingRequeue = nil
	switch {
	case pending != nil && end == requeuedByWorker:
		pending.refusal = r.Refusal
		pending.setError(r.Error)
		pending.due = t.now() + requeuePendingTime
		if t.waits.Health.WorstSince(pending.began) != outage.Healthy { // an open request may end before the decision
			pending.atMost = min(pending.atMost, countedForAlert)
		}
	case pending != nil:
		t.decideRequeues(func(o *pendingRequeue) bool { return o == pending }, notCounted)
	case j.Redelivered && end == endedByWorker:
		t.jobEnded(j.messageKey())
	}
}

// setError describes the failure of a run by the worker's error, and by the refusal that may have caused it.
func (pending *pendingRequeue) setError(ofWorker string) {
	pending.job.Error = cmp.Or(ofWorker, pending.refusal)
	if ofWorker != "" && pending.refusal != "" {
		pending.job.Error += "; " + pending.refusal
	}
}

// amendPendingRequeue gives the error of a record to the requeue of its run, if that is still
// pending. t.mu must be held.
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

// jobEnded ends the requeues in a row of a job, once the last one is decided. t.mu must be held.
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

// RecordChannelClose implements [Requeues]. A worker that shuts down looks like one that exits after each failure.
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

// RecordShutdown records that the sidecar or its child stops, so that the worker may requeue
// healthy jobs from here on.
func (t *Table) RecordShutdown() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shuttingDown = true
}

// RecordOutage implements [Requeues].
func (t *Table) RecordOutage() { t.waits.Health.Record(outage.Down) }

// decideRequeues ends the selected pending requeues, and counts them. t.mu must be held.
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

// countingOf returns the highest counting that the signs of trouble allow.
func (t *Table) countingOf(pending *pendingRequeue) requeueCounting {
	switch trouble := t.waits.Health.WorstSince(pending.began); {
	case t.shuttingDown, trouble == outage.Down, t.opts.Pool.Passive(), pending.delayed.leaseEnded():
		return notCounted
	case trouble == outage.Degraded:
		return min(pending.atMost, countedForAlert)
	}
	return pending.atMost
}

// recordServerFault records a failed write as a sign of trouble. A bulk has such writes behind the status 201.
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

// FailingJobs returns the jobs that the worker has requeued at least so many times in a row, the highest count first.
func (t *Table) FailingJobs(least int) []FailingJob {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.alerts.FailingJobs(least)
}

// hasMessage reports whether a message waits in the sidecar, or is in the worker's hand. t.mu must be held.
func (t *Table) hasMessage(key alerts.JobKey) bool {
	isIt := func(j *job) bool { return j.Digest == key.Digest && j.state < stale }
	return key.Lock != leaseclient.Identity{} && slices.ContainsFunc(t.jobsOf(key.Lock), isIt)
}
