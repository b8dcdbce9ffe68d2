package fence

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Gate is the interface through which every fenced write must pass. The caller sends each write
// between two calls:
//
//	accepted, err := gate.Begin(ctx, ref, commits)   // the store accepts the writes
//	... stamp, check Late, send ...
//	gate.End(accepted[i], outcome)                   // or gate.Abandon(...)
//
// Every [*Accepted] must be passed to End or Abandon exactly once. A Gate is safe for concurrent
// use. The Begin calls of one lock are decided in the order in which they were made.
type Gate interface {
	// Begin asks the store to accept the commits atomically and in order. All of them must belong
	// to one lock. The error wraps a [*leaseclient.Error] with one of these codes:
	//
	//   - lease_lost: the lease is no longer current. Nothing was accepted.
	//   - lease_backend_unavailable: the store is unavailable. Nothing was accepted.
	//   - lease_rate_limited: the commit log is full. Nothing was accepted.
	//   - deadline_exceeded: earlier commits weren't settled in time. Nothing was accepted.
	//   - lease_outcome_unknown: the store may have accepted the commits, and the gate cancels them
	//     in the background. The caller must not send them.
	//
	// Begin first settles the open commits of earlier leases and other writers, so it can take as
	// long as the arrival bound. ctx limits the wait.
	Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*Accepted, error)

	// End records a commit's outcome and removes the commit from the log. Call it once the write
	// has arrived or can never arrive. End returns immediately, and the gate retries in the
	// background until the store has recorded the outcome. Use [Accepted.AwaitOutcomeStored] to
	// wait for that.
	End(a *Accepted, outcome leaseclient.Outcome)

	// Abandon hands accepted commits over to settlement when the caller doesn't know whether the
	// writes arrived. The caller must guarantee that it can no longer send them, because it has
	// either closed the connection or never sent them. To preserve order, new commits of the lock
	// wait until the abandoned commits are settled.
	Abandon(as ...*Accepted) *Settlement
}

// Accepted is a commit (one document write or message) that the store has accepted into the commit
// log.
type Accepted struct {
	// Commit is the commit as it was passed to Begin.
	Commit leaseclient.Commit
	// Stamp identifies the lease that the write was accepted under. The caller must add it to the
	// document or message.
	Stamp Stamp

	// prior is the outcome of an earlier commit with the same ID, or empty if there was none.
	prior leaseclient.Outcome
	// cutoff is the boot-clock time from which the write must no longer be sent.
	cutoff time.Duration
	// begunAt is when the commit's Begin request was sent, and repliedAt is when the reply arrived.
	// Both are boot-clock times.
	begunAt, repliedAt time.Duration
	clock              leaseclient.Clock
	// lockKey identifies the commit log that contains the entry. ref is the entry's lease. attempt
	// is the ID of the request that created the entry. receipt is a copy of the entry that the
	// store returned, and that End sends back. It is empty if a duplicate of the Begin request may
	// still be in flight.
	lockKey, attempt, receipt string
	ref                       leaseclient.Ref
	// finished is set by the first call to End or Abandon, so that further calls have no effect.
	finished atomic.Bool
	// refusal lets [Accepted.AwaitOutcomeStored] wait for the store. End sets it if the outcome
	// means that the write didn't arrive.
	refusal *refusal
}

// NewAccepted creates an accepted commit. It is meant for implementations of [Gate]; adapters get
// their commits from Begin. cutoff is the deadline for sending, as a boot time of clock. A
// non-empty prior means that a commit with the same ID has already ended with that outcome.
func NewAccepted(c leaseclient.Commit, s Stamp, clock leaseclient.Clock, cutoff time.Duration, prior leaseclient.Outcome) *Accepted {
	return &Accepted{Commit: c, Stamp: s, clock: clock, cutoff: cutoff, prior: prior, lockKey: s.LockKey}
}

// Prior returns the outcome of an earlier commit with the same ID, and true, if such a commit has
// already ended. In that case the caller must report that outcome instead of sending the write, and
// End and Abandon do nothing.
func (a *Accepted) Prior() (leaseclient.Outcome, bool) { return a.prior, a.prior != "" }

// Remaining returns how much time is left to send the write. Use it as the timeout of the call to
// CouchDB or RabbitMQ. The time limit is the arrival bound, measured from when the Begin request
// was sent, on a clock that advances while the machine is suspended.
func (a *Accepted) Remaining() time.Duration { return a.cutoff - a.clock.Boot() }

// DueBefore reports whether this commit's deadline for sending is earlier than the other commit's.
func (a *Accepted) DueBefore(than *Accepted) bool { return a.cutoff < than.cutoff }

// Late reports whether the deadline for sending the write has passed. Call it immediately before
// sending the first byte. If it returns true, the caller must call Abandon instead of sending, and
// settlement then determines the outcome.
func (a *Accepted) Late() bool { return a.Remaining() <= 0 }

// Settlement is a future that resolves to the outcomes of the commits passed to Abandon.
type Settlement struct {
	done     chan struct{}
	outcomes []leaseclient.Outcome
}

// NewSettlement returns a pending settlement of n commits, and a function that resolves it and may
// be called only once. It is meant for implementations of [Gate].
func NewSettlement(n int) (*Settlement, func([]leaseclient.Outcome)) {
	s := &Settlement{done: make(chan struct{}), outcomes: make([]leaseclient.Outcome, n)}
	for i := range s.outcomes {
		s.outcomes[i] = leaseclient.OutcomeUnknown
	}
	return s, func(o []leaseclient.Outcome) {
		copy(s.outcomes, o)
		close(s.done)
	}
}

// Wait blocks until the commits are settled, and returns their outcomes in the order in which they
// were passed to Abandon. If ctx is done first, Wait returns OutcomeUnknown for every commit, and
// settlement continues in the background.
func (s *Settlement) Wait(ctx context.Context) []leaseclient.Outcome {
	select {
	case <-s.done:
		return append([]leaseclient.Outcome(nil), s.outcomes...)
	case <-ctx.Done():
		unknown := make([]leaseclient.Outcome, len(s.outcomes))
		for i := range unknown {
			unknown[i] = leaseclient.OutcomeUnknown
		}
		return unknown
	}
}

// Replayer finishes accepted commits that their own sidecar left unfinished. Each adapter
// implements it for its kind of commit, and must rebuild exactly the bytes that the original
// sidecar would have sent, including the stamp.
type Replayer interface {
	// Settle finishes the entries in order, and returns the outcomes of the leading entries that it
	// completed. An entry's write may already have arrived, which Settle must detect if the server
	// makes that possible.
	//
	// An error explains why Settle stopped early, and the remaining entries are retried later. For
	// a write that can never be delivered, Settle must therefore return OutcomeQuarantined rather
	// than an error.
	//
	// The claim can expire during the call. Settle must check [Claim.Late] immediately before
	// sending each write, and return [ErrClaimLate] if it is true.
	Settle(ctx context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error)
}
