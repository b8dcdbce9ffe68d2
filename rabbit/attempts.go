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

// trackedJob wraps a job and records its runs, so that the job's copy and reply can be recognized. Only the loop calls the
// methods that it overrides.
type trackedJob struct {
	jobs.Job
	table        *runs.Table
	info         runs.Job
	fingerprints *runs.Fingerprints
	// attempt is nil while the worker does not have the job.
	attempt *runs.Attempt
}

// addTrackedJob adds a job whose runs are recorded, unless its message cannot be read.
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
		info: runs.Job{
			Queue: a.Queue, Exchange: m.Exchange, RoutingKey: m.RoutingKey, Rule: a.Decision.Rule, WithJob: a.Decision.WithJob, Origin: r.Origin,
		},
	}
}

// traceparentOf returns the trace of a job. A later version of the header may be longer, but only its beginning is read.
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
	about, job := j.info, j.Job
	about.Ref, about.MarkForRetry, about.WriteRefused, about.Stopped = job.Ref(), job.MarkForRetry, job.WriteRefused, job.Stopped
	about.NeedsRetry = func() bool {
		select {
		case <-job.Lost():
			return true
		default:
			return job.NeedsRetry()
		}
	}
	j.attempt = j.table.Start(about, j.fingerprints)
	return true
}

// end ends the current run, if there is one.
func (j *trackedJob) end(how runs.Outcome) {
	if j.attempt != nil {
		j.table.End(j.attempt, how)
		j.attempt = nil
	}
}

// Complete implements [jobs.Job]. If the worker's ack or reject was forwarded, [completeAttempts] has already ended the run.
func (j *trackedJob) Complete() {
	if j.attempt != nil && j.info.WithJob {
		// The pause before a rerun lets a message that follows the acknowledgement arrive before the next run starts.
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

// allSentRetryMessage reports whether every job of an acknowledgement has sent its own copy.
func allSentRetryMessage(ackGroup *dispatch.AckGroup) bool {
	all := ackGroup.Jobs()
	return len(all) > 0 && !slices.ContainsFunc(all, func(job jobs.Job) bool {
		j, ok := job.(*trackedJob)
		return !ok || j.attempt == nil || !j.table.SentCopy(j.attempt)
	})
}

// completeAttempts ends the runs of jobs whose ack or reject is forwarded to the broker unchanged.
func completeAttempts(ackGroup *dispatch.AckGroup) {
	if ackGroup.NeedsRetry() {
		return
	}
	for _, job := range ackGroup.Jobs() {
		// A requeue does not pass the gate, so the run's lease may have been lost.
		if j, ok := job.(*trackedJob); ok && j.attempt != nil && !(ackGroup.Requeue && j.attempt.NeedsRetry()) {
			j.end(runs.Forwarded)
		}
	}
}

// maxComparedBody bounds the body of a delivery that is compared with the runs of jobs.
const maxComparedBody = 1 << 20

// partialDelivery is a delivery whose frames are still arriving.
type partialDelivery struct {
	runs.Message
	// left is the number of bytes of the body that are still to come.
	left uint64
	// plain is set if the queue's deliveries get no leases.
	plain bool
}

// collectDelivery collects the deliveries of all queues and reports them to the table of runs, because a job can return through
// a delay queue.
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
