package leaseclient

import (
	"context"
	"errors"
	"time"
)

// Turn is a job's position among the jobs that are waiting for a lock. An acquisition that includes
// a Turn fails with a conflict while an earlier job is waiting. An acquisition without a Turn
// succeeds whenever the lock is free.
type Turn struct {
	// Waiter identifies the process that received the job.
	Waiter string
	// Since is when the job was delivered.
	Since time.Time
	// WillReport is the caller's promise to call [Turns.ReportTurn] immediately if this acquisition
	// is refused. The promise lets the lease store know the order of the waiters. On release, the
	// store then notifies only the first waiter, which retries at once.
	//
	// If a refused job made no such promise and hasn't been reported, the store notifies all
	// waiters instead. Each of them retries after a random delay.
	WillReport bool
}

// ErrJobMissing means that the lock is free, but is reserved for an earlier job that was requeued.
// No process has reported receiving that job for half a second. The error is wrapped in the
// conflict error of an acquisition that includes a [Turn].
var ErrJobMissing = errors.New("the lock is reserved for an earlier job that was requeued and has not been redelivered yet")

// ErrWaitKnown is wrapped in a conflict error when the caller doesn't need to tell the lease holder
// that it is waiting for the lock. That is so in each of these cases:
//
//   - The lease store has already notified the holder.
//   - No holder would receive the report.
//   - A sidecar with an earlier job is already reporting that it is waiting.
var ErrWaitKnown = errors.New("the lock is held by another owner or reserved for an earlier job")

// Turns tracks the order of the jobs that are waiting for each lock, across processes. The order is
// advisory, and lease safety doesn't depend on it. A process that stops reporting loses its
// position.
type Turns interface {
	// ReportTurn updates the caller's position among the processes that are waiting for a lock.
	//
	// r.Claims lists the digests of jobs that were redelivered to the caller. For each digest,
	// ReportTurn returns the record that was saved when the job was requeued, or the zero value if
	// there is none. If such a job was ahead of the reported position, the caller moves up to that
	// job's position.
	ReportTurn(ctx context.Context, r TurnReport) ([]ReturnedJob, error)
}

// TurnLifetime is how long the lease store remembers a waiting job's position after the job was
// last reported.
const TurnLifetime = 3 * time.Second

// MaxTurns is the maximum number of waiting positions that the lease store tracks per lock. It also
// limits the length of Returned and Claims in a [TurnReport]. It covers the backlog that a sidecar
// holds by default, so that those jobs keep their order when they are requeued together.
const MaxTurns = 1280

// TurnReport tells the lease store about a process's waiting and requeued jobs for one lock.
type TurnReport struct {
	Identity Identity
	// Turn is the position of the process's oldest waiting job. A zero Turn.Since means that the
	// process is no longer waiting.
	Turn Turn
	// Returned lists jobs that the process is requeueing, and whose positions should be preserved
	// until they are redelivered.
	Returned []ReturnedJob
	// Claims lists the digests of redelivered messages, so that the process can take over the
	// positions saved when they were requeued.
	Claims []string
	// Scattered is set if one of the claimed jobs has been requeued so often that its queue may
	// deliver a whole backlog before the first job. A claim normally restarts the wait for an earlier
	// job that is still missing. With Scattered, it does so only if few jobs are left to claim.
	Scattered bool
}

// Places lists the waiting and requeued jobs that the lease store is tracking for one lock.
type Places struct {
	// Waiting contains the oldest job of each waiting process.
	Waiting []Turn
	// Returned contains the requeued jobs that still hold their position, so that later jobs wait
	// for them. Overtaken contains the requeued jobs that a later job has already overtaken.
	Returned, Overtaken []ReturnedJob
}

// ReturnedJob is a requeue marker: a record that a sidecar leaves in the lease store when it
// requeues a message. The sidecar that receives the redelivery reads the marker to learn the job's
// position in line and its earlier attempts.
type ReturnedJob struct {
	// Digest is the hex-encoded checksum that identifies the message.
	Digest string
	// Since is when the job was first delivered.
	Since time.Time
	// Fresh is true if the message has never been handed to a worker.
	Fresh bool
	// Overruns is the number of attempts that exceeded the job's timeout.
	Overruns int
	// NeverTimedOut is true if no attempt of this job actually timed out, although Overruns is
	// positive. Overruns is also raised when the job inherits a longer timeout from its key, and
	// when a long-running attempt is interrupted.
	NeverTimedOut bool
	// Requeues records the job's failed attempts. The lease store saves it only if Requeues.Count
	// is positive.
	Requeues Requeues
}

// Requeues records how many times workers have requeued a job, and the job's latest error.
type Requeues struct {
	// Fingerprint is a hex-encoded value that distinguishes different messages with the same
	// digest.
	Fingerprint string
	Count       int
	// Error is the job's most recent error or refused write. The lease store truncates it to
	// [MaxRequeueError] bytes.
	Error string
}

// MaxRequeueError is the maximum stored length of [Requeues.Error], in bytes.
const MaxRequeueError = 300

// Waiters reports whether the lease store knows of anyone who is waiting for a lock.
type Waiters struct {
	// Any is true if a job has been reported as waiting for the lock, or if acquisitions are being
	// refused repeatedly, less than a minute apart.
	Any bool
	// Complete is true if the lease store can't have missed a waiter. That is the case when it
	// records the refused acquisitions of every connected process.
	Complete bool
}
