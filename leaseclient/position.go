package leaseclient

import (
	"context"
	"errors"
	"time"
)

// Turn is the place of a job among the jobs that wait for a lock. An acquisition with a turn is a conflict while
// an earlier job waits. An acquisition without one is granted whenever the lock is free.
type Turn struct {
	// Waiter names the process that has the job.
	Waiter string
	// Since is when the job was delivered.
	Since time.Time
	// WillReport is set in an acquisition if the waiter reports this turn as soon as it is refused.
	// The release of the lock is then announced to the first waiter alone, which can ask at once.
	// Otherwise the refusal of an unreported job makes all waiters ask, each after a random delay.
	WillReport bool
}

// ErrJobMissing comes with the conflict of an acquisition that has a turn. The lock is free, but an earlier job was
// requeued, and no waiter has claimed it for half a second.
var ErrJobMissing = errors.New("an earlier job is still in its queue")

// ErrWaitKnown comes with a conflict whose caller need not report that it waits: the store has told the holder, no
// holder would hear of it, or the sidecar of an earlier job reports it.
var ErrWaitKnown = errors.New("the lock is held, or kept for an earlier job")

// Turns keeps the order of the jobs that wait for a lock. The order is advice: no lease depends on it, and a
// waiter that stops reporting loses its place.
type Turns interface {
	// ReportTurn replaces a waiter's place in the order. It returns one result for each claim of the report: the
	// requeued job with that digest, or the zero value. If a claimed job has an earlier place, the waiter gets
	// that place.
	ReportTurn(ctx context.Context, r TurnReport) ([]ReturnedJob, error)
}

// TurnLifetime is how long a place is kept without a further report.
const TurnLifetime = 3 * time.Second

// MaxTurns bounds the places that are kept for one lock, and the returned jobs and the claims of one report.
const MaxTurns = 256

// TurnReport is a waiter's state for one lock.
type TurnReport struct {
	Identity Identity
	// Turn is the place of the waiter's oldest job. A zero time gives the place up.
	Turn Turn
	// Returned are jobs that are requeued and keep their places.
	Returned []ReturnedJob
	// Claims are the digests of messages that a queue has delivered again.
	Claims []string
}

// Places are the jobs that have a place in the order of a lock.
type Places struct {
	// Waiting has the oldest job of each waiter.
	Waiting []Turn
	// Returned has the requeued jobs for which later ones wait, and Overtaken those that a later job has passed.
	Returned, Overtaken []ReturnedJob
}

// ReturnedJob tells the next receiver of a requeued message about its earlier delivery.
type ReturnedJob struct {
	// Digest identifies the message, in hexadecimal digits.
	Digest string
	// Since is when the job was first delivered.
	Since time.Time
	// Fresh is set when no worker has had the message.
	Fresh bool
	// Overruns counts the runs that have exceeded the time of a job.
	Overruns int
	// NeverTimedOut is set if Overruns is above zero although no attempt of this job has timed out.
	// The job has then inherited its key's longer limit, or a long attempt was interrupted.
	NeverTimedOut bool
	// Requeues counts the runs that have failed. The store keeps it only if its count is above zero.
	Requeues Requeues
}

// Requeues counts how often workers have requeued one job.
type Requeues struct {
	// Fingerprint tells apart messages with one digest, in hexadecimal digits.
	Fingerprint string
	Count       int
	// Error is the latest error or refusal of the job. The store keeps its first [MaxRequeueError] bytes.
	Error string
}

// MaxRequeueError bounds [Requeues.Error].
const MaxRequeueError = 300

// Waiters is what a store knows of those who wait for a lock.
type Waiters struct {
	// Any is set if a job has a place in the order, or if refused acquisitions follow each other within a minute.
	Any bool
	// Complete is set if no process is connected whose refusals the store may have missed.
	Complete bool
}
