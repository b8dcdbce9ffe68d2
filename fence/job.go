package fence

import (
	"context"
	"errors"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// Jobs keeps one record for each message whose lease is acquired on delivery. Package jobs
// implements it and has the protocol. It is safe for concurrent use.
type Jobs interface {
	// Add records a job that waits. The caller ends it with [Job.Done] or [Job.Abandon].
	Add(r JobRequest) Job
	// ResultDropped notes that a message for a target was dropped without an answer to the worker. The
	// target's jobs in hand become incomplete.
	ResultDropped(id leaseclient.Identity)
}

// JobRequest describes a message that has arrived for a worker.
type JobRequest struct {
	// Decision is what the policy says about the message. Its verdict is [policy.Fenced].
	Decision policy.Decision
	// Queue is where the message came from.
	Queue string
	// Channel tells the channels of one sidecar apart. No number is used twice.
	Channel uint64
	// NoPrefetch is set for a consumer whose worker has set no prefetch.
	NoPrefetch bool
	// May says which leases the worker may use; nil for all.
	May func(leaseclient.Identity) bool
	// Waits, when set, is called by Await as soon as the job must wait for its target. The cause is the
	// error with which Await would end.
	Waits func(cause error)
}

// Job is one delivery of a message. Only Await waits. The other methods never call back, so the
// caller may hold its own lock.
type Job interface {
	// Await returns nil when the job has its lease and may be handed out. Otherwise it returns a
	// [*leaseclient.Error], at the latest when ctx ends, and the job still waits. After a
	// retryable error the caller may call Await again; see also [ErrElsewhere].
	Await(ctx context.Context) error
	// HandOut notes that the worker gets the message. It reports false when that has become
	// impossible since Await returned. The job then waits again.
	HandOut() bool
	// Yield gives up the lease of a job that cannot be handed out yet. The job waits again.
	Yield()
	// Ref is the lease that Await has acquired.
	Ref() leaseclient.Ref
	// Lost is closed when that lease is lost.
	Lost() <-chan struct{}
	// Incomplete reports whether a result of the job was dropped, so that it must run again.
	Incomplete() bool
	// Postpone notes that the job goes back after a refusal. The next job of its target then waits for a
	// moment, since the cause may last.
	Postpone()
	// Done notes that the worker has acknowledged or rejected the message, also after the lease was
	// lost. Of Done and Abandon the first call counts.
	Done()
	// Abandon notes that the worker cannot acknowledge the message: it was never handed out, or its
	// channel has ended. A job that was handed out may still run.
	Abandon()
}

// ErrElsewhere says that a job should go to another replica, since a lost job of this worker could
// write under its lease. It comes with lease_conflict.
var ErrElsewhere = errors.New("a job that has lost its lease may still run in this worker")
