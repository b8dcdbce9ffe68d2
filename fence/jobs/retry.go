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

// Jobs that wait for CouchDB before their rerun can fill the worker's prefetch, and so stop jobs that need no CouchDB. Their error
// handlers have run, although they may yet succeed.

const (
	// retryPause is how long a target waits before a job's rerun. Each further run of that job with a refused write
	// multiplies the job's pause by pauseGrowth, up to maxRetryPause.
	retryPause    = time.Second
	pauseGrowth   = 4
	maxRetryPause = 5 * time.Minute
	// maxRefusalsBeforeAlert is how many runs of a job may have a refused write without an alert.
	maxRefusalsBeforeAlert = 3
	// maxOutageRetries is how many reruns for a server overrule a rejection. The job's own write may be what stops the server.
	maxOutageRetries = 3
	// probeEvery is the pause between two checks whether a server is back.
	probeEvery = time.Second
	// retryRetention is how long after its pause the record of a requeued job is kept for the redelivery.
	retryRetention = time.Minute
)

// retryState is the record of a job that runs again.
// The record stays in one sidecar, so the count of refused runs starts again at another replica.
type retryState struct {
	// cause is why the latest run is repeated.
	cause RetryCause
	// count is the number of runs in which the sidecar has refused a write. refusal describes the last refusal.
	count   int
	refusal string
	// dropped is the number of those runs that had a [DroppedAfterRefusal].
	dropped int
	// notBefore is the boot time at which the job's pause ends.
	notBefore time.Duration
	// serverRetries counts the job's reruns because a server failed. responds probes that server, and is nil once
	// the server is back.
	serverRetries int
	probe         func(context.Context) bool
}

// retryState returns the record of a job's earlier runs, or the zero value if there were none. t.mu must be held.
func (j *job) retryState() retryState {
	// A first delivery is a new job, even with the content of an earlier one. Stream jobs have no digest and are never
	// flagged as redelivered.
	if !j.ran && !j.Redelivered && j.Digest != "" {
		return retryState{}
	}
	return j.key.retries[j.Digest]
}

// notBefore returns the earliest boot time at which the job may request its lease. t.mu must be held.
func (j *job) notBefore() time.Duration { return max(j.key.notBefore, j.retryState().notBefore) }

// announceRetry returns the cause of the job's next run. It logs and counts a cause once for each run. t.mu must be held.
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
	j.t.opts.Logger.Warn("a job runs again", append(j.logFields(why), zap.String("cause", string(cause)))...)
	return cause
}

// backOff sets the pause before the next run of a job, and raises an alert after too many refusals. t.mu must be held.
func (j *job) backOff() {
	r, now := j.retryState(), j.t.now()
	j.key.notBefore = now + retryPause
	pause := retryPause
	r.cause = j.announceRetry()
	switch r.cause {
	case NoRetry, LeaseExpired, LeaseLost, TimeExceeded, SidecarStalled:
		// The run has failed because its lease or a connection ended, so it does not lengthen the pause.
	case WriteRefused, AckRefused, MessageWithheld, MessagesUndecided:
		pause = pauseAfter(r.count)
		r.count, r.refusal = r.count+1, cmp.Or(j.writes.refusal, r.cause.Text())
		if j.writes.dropped {
			r.dropped++
		}
		if r.count > maxRefusalsBeforeAlert {
			j.t.opts.OnAlert(AlertJobRefused)
			j.t.opts.Logger.Error("the sidecar has refused a write in every run of a job; the job stays and runs rarely, and its target's later jobs wait",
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

// pauseAfter returns the pause after a run with a refused write. refused is the number of such runs before it.
func pauseAfter(refused int) time.Duration {
	if refused == 0 {
		return retryPause
	}
	pause := retryPause
	for ; refused > 0 && pause < maxRetryPause; refused-- {
		pause = min(pause*pauseGrowth, maxRetryPause)
	}
	// Without jitter, two jobs that write to each other's targets would collide in every run.
	return pause - rand.N(pause/4)
}

// awaitServer waits until the server that failed in the job's last run responds again, or the job is cancelled.
// It reports false if ctx ends first.
func (j *job) awaitServer(ctx context.Context) bool {
	t := j.t
	t.mu.Lock()
	responds := j.retryState().probe
	t.mu.Unlock()
	for responds != nil && !responds(ctx) {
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

// pruneRetries removes the rerun records of requeued jobs that were not redelivered in time. t.mu must be held.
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
