package rabbit

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// trackedJob wraps a job and records each of its attempts, so that retry messages and replies from
// the worker can be matched to the attempt that published them. Only the loop goroutine calls the
// overridden methods.
type trackedJob struct {
	jobs.Job
	table        *runs.Table
	fingerprints *runs.Fingerprints
	// These fields are the part of [runs.Job] that is known while the job waits.
	queue, exchange, routingKey, rule string
	withJob                           bool
	origin                            *fence.JobOrigin
	// attempt is the current attempt, or nil while the job isn't at the worker.
	attempt *runs.Attempt
}

// addTrackedJob adds a job to the scheduler and wraps it in a trackedJob. If the message's
// properties can't be parsed, it returns the job unwrapped.
func (l *loop) addTrackedJob(r jobs.Request, a *dispatch.Arrival) jobs.Job {
	m, props := a.Content()
	r.Kind, r.MessageID, r.Traceparent = l.opts.Policy().KindOf(m), m.ID(), traceparentOf(m)
	r.Celery = m.Header != nil && m.Header(celery.NameHeader).Text != ""
	r.Origin = fence.OriginOfJob(l.opts.Policy(), a.Decision, m.Header)
	job := l.opts.Jobs.Add(r)
	if props == nil {
		return job
	}
	return &trackedJob{
		Job: job, table: l.server.attempts, fingerprints: runs.FingerprintsOf(attemptMessage(m.Exchange, m.RoutingKey, props, m.Body)),
		queue: a.Queue, exchange: m.Exchange, routingKey: m.RoutingKey, rule: a.Decision.Rule, withJob: a.Decision.WithJob, origin: r.Origin,
	}
}

// traceparentOf returns a job's traceparent header, truncated to the 55 characters of the current
// W3C format. Future versions of the format may be longer, but the sidecar reads only this prefix.
func traceparentOf(m policy.Delivery) string {
	const length = 55
	if m.Header == nil {
		return ""
	}
	text := m.Header(fence.HeaderTraceparent).Text
	return strings.Clone(text[:min(len(text), length)])
}

// Deliver implements [jobs.Job].
func (j *trackedJob) Deliver() bool {
	if !j.Job.Deliver() {
		return false
	}
	job := j.Job
	info := runs.Job{Queue: j.queue, Exchange: j.exchange, RoutingKey: j.routingKey, Rule: j.rule, WithJob: j.withJob, Origin: j.origin}
	info.Ref, info.MarkForRetry, info.WriteRefused, info.Stopped = job.Ref(), job.MarkForRetry, job.WriteRefused, job.Stopped
	info.NeedsRetry = func() bool {
		select {
		case <-job.Lost():
			return true
		default:
			return job.NeedsRetry()
		}
	}
	j.attempt = j.table.Start(info, j.fingerprints)
	return true
}

// end records the outcome of the job's current attempt, if there is one.
func (j *trackedJob) end(how runs.Outcome) {
	if j.attempt != nil {
		j.table.End(j.attempt, how)
		j.attempt = nil
	}
}

// Complete implements [jobs.Job]. It invalidates the current attempt, unless the worker's ack or
// reject was forwarded to the broker. In that case, [completeAttempts] has already ended the
// attempt.
func (j *trackedJob) Complete() {
	if j.attempt != nil && j.withJob {
		// Mark the job for retry, which delays its next attempt. The worker may publish a message
		// just after its acknowledgement, and the delay lets that message arrive before the next
		// attempt starts.
		j.MarkForRetry(jobs.AckRefused)
	}
	j.end(runs.Invalidated)
	j.Job.Complete()
}

// ScheduleRetry implements [jobs.Job].
func (j *trackedJob) ScheduleRetry() bool {
	j.end(runs.Invalidated)
	return j.Job.ScheduleRetry()
}

// Abandon implements [jobs.Job].
func (j *trackedJob) Abandon() {
	j.end(runs.Abandoned)
	j.Job.Abandon()
}

// allSentRetryMessage reports whether every job that ackGroup acknowledges has published a retry
// message (a copy of itself).
func allSentRetryMessage(ackGroup *dispatch.AckGroup) bool {
	all := ackGroup.Jobs()
	return len(all) > 0 && !slices.ContainsFunc(all, func(job jobs.Job) bool {
		j, ok := job.(*trackedJob)
		return !ok || j.attempt == nil || !j.table.SentCopy(j.attempt)
	})
}

// sentRetryMessage reports whether the current attempt of job, which may be nil, has published a
// retry message. A message that may be the job's result doesn't count, because it doesn't preserve
// the job's work.
func sentRetryMessage(job jobs.Job) bool {
	j, ok := job.(*trackedJob)
	return ok && j.attempt != nil && j.table.SentRetryMessage(j.attempt)
}

// completeAttempts ends the current attempts of the jobs in ackGroup, whose ack or reject is being
// forwarded to the broker unchanged. It does nothing if the jobs must be retried.
func completeAttempts(ackGroup *dispatch.AckGroup) {
	if ackGroup.NeedsRetry() {
		return
	}
	for _, job := range ackGroup.Jobs() {
		// A requeue isn't checked by the gate, so check here whether the attempt has lost its
		// lease.
		if j, ok := job.(*trackedJob); ok && j.attempt != nil && !(ackGroup.Requeue && j.attempt.NeedsRetry()) {
			j.end(runs.Forwarded)
		}
	}
}

// maxComparedBody limits the size of the deliveries that the sidecar compares with the job attempts
// that it has recorded. A larger body isn't compared.
const maxComparedBody = 1 << 20

// partialDelivery is a delivery whose frames are still arriving.
type partialDelivery struct {
	runs.Message
	// left is the number of body bytes that haven't arrived yet.
	left uint64
	// plain is set if the sidecar doesn't acquire leases for deliveries from this queue.
	plain bool
}

// collectDelivery assembles deliveries from their frames and reports them to the attempt table. It
// covers all queues, including unfenced ones, because a job can come back through a delay queue.
func (l *loop) collectDelivery(f wire.Frame) {
	id := f.Channel()
	a := l.partialDeliveries[id]
	switch {
	case f.Type() == wire.FrameMethod:
		delete(l.partialDeliveries, id)
		delivers := f.Method() == wire.BasicDeliver || f.Method() == wire.BasicGetOK
		if !delivers || l.opts.Observe != nil || !l.opts.Policy().AnyWithJob() {
			return
		}
		if v, err := wire.ParseDelivery(f.Method(), f.Payload()); err == nil {
			l.partialDeliveries[id] = &partialDelivery{Message: runs.Message{Exchange: v.Exchange, RoutingKey: v.RoutingKey}}
		}
		return
	case a == nil:
		return
	case f.Type() == wire.FrameHeader:
		h, props := wire.ParseContent(f)
		if props != nil && a.plain {
			end := l.server.attempts.StartUnleased(attemptMessage(a.Exchange, a.RoutingKey, props, nil))
			end(false)
		}
		if props == nil || h.BodySize > maxComparedBody {
			delete(l.partialDeliveries, id)
			return
		}
		a.Message, a.left = attemptMessage(a.Exchange, a.RoutingKey, props, make([]byte, 0, h.BodySize)), h.BodySize
	default:
		a.Body = append(a.Body, f.Payload()...)
		a.left -= min(a.left, uint64(len(f.Payload())))
	}
	if a.left == 0 {
		delete(l.partialDeliveries, id)
		l.server.attempts.RecordDelivery(a.Message)
	}
}
