package jobs

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// Jobs that are waiting for CouchDB to recover before their retry can fill the worker's prefetch
// slots, and so block jobs that don't need CouchDB. The waiting jobs' error handlers have already
// run, even though the retry may still succeed.

const (
	// retryPause is the initial backoff before a job is retried, during which its key is blocked.
	// Each further attempt with a refused write multiplies the job's backoff by pauseGrowth, up to
	// maxRetryPause.
	retryPause    = time.Second
	pauseGrowth   = 4
	maxRetryPause = 5 * time.Minute
	// maxRefusalsBeforeAlert is how many attempts of a job can have a refused write before the
	// job_refused alert is raised.
	maxRefusalsBeforeAlert = 3
	// maxOutageRetries limits how often the sidecar retries a job that the worker rejected during a
	// server outage. The limit exists because the job's own write may be what brings the server
	// down.
	maxOutageRetries = 3
	// probeEvery is the interval between checks of whether a failed server has recovered.
	probeEvery = time.Second
	// retryRetention is how long a requeued job's retry state is kept after its backoff has
	// elapsed, in case the job is redelivered to this sidecar.
	retryRetention = time.Minute
)

// retryState is the backoff state of a job that is being retried. It is local to one sidecar, so
// the count of refused attempts starts over if the job moves to another replica.
type retryState struct {
	// cause is the reason why the latest attempt is being retried.
	cause RetryCause
	// count is the number of attempts in which the sidecar refused a write. refusal describes the
	// most recent refusal.
	count   int
	refusal string
	// dropped is the number of attempts in which a write failed with [DroppedAfterRefusal].
	dropped int
	// notBefore is when the job's backoff elapses, on the boot clock.
	notBefore time.Duration
	// serverRetries counts how often the job was retried because a server failed. probe checks
	// whether that server has recovered, and is set to nil once it has.
	serverRetries int
	probe         func(context.Context) bool
}

// retryState returns the backoff state from j's earlier attempts, or the zero value if there were
// none. t.mu must be held.
func (j *job) retryState() retryState {
	// A first delivery is a new job, even if it has the same content as an earlier job. Jobs from a
	// RabbitMQ stream are exempt from this check, because they have no digest and are never flagged
	// as redelivered.
	if !j.ran && !j.Redelivered && j.Digest != "" {
		return retryState{}
	}
	return j.key.retries[j.Digest]
}

// notBefore returns the earliest time at which the job may request its lease, on the boot clock.
// t.mu must be held.
func (j *job) notBefore() time.Duration { return max(j.key.notBefore, j.retryState().notBefore) }

// announceRetry returns the reason why j will be retried, or NoRetry. It logs the retry and counts
// it in the metrics, at most once per attempt. t.mu must be held.
func (j *job) announceRetry() RetryCause {
	cause := j.retryCause()
	if cause == NoRetry || j.announced != NoRetry {
		return cause
	}
	j.announced = cause
	why := cause.Text()
	if cause == WriteRefused && j.writes.refusal != "" {
		why += ": " + j.writes.refusal
	}
	j.t.opts.OnRetry(cause)
	j.t.opts.Logger.Warn("job will be retried", append(j.logFields(why), zap.String("cause", string(cause)))...)
	return cause
}

// backOff sets the delay before j's next attempt, and raises the job_refused alert if too many
// attempts have had a refused write. t.mu must be held.
func (j *job) backOff() {
	r, now := j.retryState(), j.t.now()
	j.key.notBefore = now + retryPause
	pause := retryPause
	r.cause = j.announceRetry()
	switch r.cause {
	case NoRetry, LeaseExpired, LeaseLost, TimeExceeded, SidecarStalled:
		// The attempt failed because it lost its lease or a connection, not because of a refused
		// write, so the backoff doesn't grow.
	case WriteRefused, AckRefused, MessageWithheld, MessagesUndecided:
		pause = pauseAfter(r.count)
		r.count, r.refusal = r.count+1, cmp.Or(j.writes.refusal, r.cause.Text())
		if j.writes.dropped {
			r.dropped++
		}
		if r.count > maxRefusalsBeforeAlert {
			j.t.opts.OnAlert(AlertJobRefused)
			j.t.opts.Logger.Error("the sidecar refused a write in every attempt of a job; "+
				"the job is being retried with exponential backoff, and later jobs for its key are blocked",
				append(j.logFields(r.refusal), zap.String("alert", AlertJobRefused), zap.Int("runs", r.count), zap.Duration("pause", pause))...)
		}
	case AckedAfterServerError:
		r.serverRetries++
	}
	r.notBefore, r.probe = now+pause, nil
	if j.writes.unhandled != nil {
		r.probe = j.writes.unhandled.Probe
	}
	if j.key.retries == nil {
		j.key.retries = map[string]retryState{}
	}
	j.key.retries[j.Digest] = r
}

// pauseAfter returns the exponential backoff to apply after an attempt with a refused write.
// refused is the number of earlier attempts that also had one.
func pauseAfter(refused int) time.Duration {
	if refused == 0 {
		return retryPause
	}
	pause := retryPause
	for ; refused > 0 && pause < maxRetryPause; refused-- {
		pause = min(pause*pauseGrowth, maxRetryPause)
	}
	// Add jitter. Without it, two jobs that write to each other's keys would collide on every
	// retry.
	return pause - rand.N(pause/4)
}

// awaitServer blocks until the server that failed during j's last attempt responds again, or until
// an operator cancels j. It returns false if ctx is done first.
func (j *job) awaitServer(ctx context.Context) bool {
	t := j.t
	t.mu.Lock()
	probe := j.retryState().probe
	t.mu.Unlock()
	for probe != nil && !probe(ctx) {
		if !retry.Sleep(ctx, probeEvery) {
			return false
		}
		if j.checkCancellation(ctx) != nil {
			return true
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if r, known := j.key.retries[j.Digest]; known {
		r.probe = nil
		j.key.retries[j.Digest] = r
	}
	return true
}

// pruneRetries deletes the retry state of requeued jobs that weren't redelivered within
// retryRetention. t.mu must be held.
func (k *keyState) pruneRetries(now time.Duration) {
	maps.DeleteFunc(k.retries, func(digest string, r retryState) bool {
		return now > r.notBefore+retryRetention && !slices.ContainsFunc(k.jobs, func(j *job) bool { return j.Digest == digest })
	})
}

// ScheduleRetry implements [Job].
func (j *job) ScheduleRetry() bool {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if j.state < atWorker || j.state == over || j.ack == ackAbandoned {
		return false
	}
	j.checkLeaseLoss()
	j.recordLeftover()
	j.restartLaterDeadlines(j.limit.OwnTimeout())
	j.backOff()
	j.recordAttempt(NoRetry)
	if j.state == atWorker {
		j.handle = j.key.reporter.retainUntilReported(j.handle)
		t.staleLeases.add(j.ref, t.now(), false)
	}
	j.failures, j.staleState, j.stopped = failures{}, staleState{}, false
	j.limit.NextAttempt()
	j.requeued = false
	j.retriedHere = true
	j.waitReason, j.waited, j.since = whyRetryBackoff, true, t.now()
	t.move(j, waiting)
	return true
}
