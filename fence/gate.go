package fence

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Gate is the only way to write. Every effect is sent between two calls:
//
//	accepted, err := gate.Begin(ctx, ref, commits)   // from here on accepted
//	... stamp, check Late, send ...
//	gate.End(accepted[i], outcome)                    // or gate.Abandon(...)
//
// Every [*Accepted] must be passed to End or Abandon exactly once. A Gate is
// safe for concurrent use. Calls for one lock are decided in the order in which
// Begin was called.
type Gate interface {
	// Begin asks the store to accept the commits, all of one lock, all or
	// none, in order. The error wraps a [*leaseclient.Error]:
	//
	//   - lease_lost: the lease is not the current one; nothing was accepted.
	//   - lease_backend_unavailable: nothing was accepted.
	//   - lease_rate_limited: the commit log is full; nothing was accepted.
	//   - deadline_exceeded: earlier commits were not settled in time;
	//     nothing was accepted.
	//   - lease_outcome_unknown: the store may have accepted them; the gate
	//     withdraws them in the background. The caller sends nothing.
	//
	// Begin first settles the open commits of earlier leases and of other
	// writers, so it may take up to the arrival bound. ctx bounds the wait.
	Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*Accepted, error)

	// End removes a commit from the log with its outcome. Call it when the
	// effect has arrived, or can never arrive. End returns at once, and the
	// gate retries in the background until the store has the ending.
	// [Accepted.AwaitOutcomeStored] waits for that.
	End(a *Accepted, outcome leaseclient.Outcome)

	// Abandon hands accepted commits over to settlement: the caller does not
	// know whether their effects arrived, and promises not to send them any
	// more (it has closed the connection, or never sent). New commits of the
	// lock wait until they are settled, so that order is kept.
	Abandon(as ...*Accepted) *Settlement
}

// Accepted is one commit that the store has accepted.
type Accepted struct {
	// Commit is the commit as it was requested.
	Commit leaseclient.Commit
	// Stamp must be added to the effect.
	Stamp Stamp

	// prior is the outcome of an earlier run of the same commit id.
	prior leaseclient.Outcome
	// cutoff is the boot time from which the effect must not be sent.
	cutoff time.Duration
	// begunAt is the boot time at which the commit's Begin was sent, and answered that of its reply.
	begunAt, repliedAt time.Duration
	clock              leaseclient.Clock
	// lockKey names the entry's log, ref its lease, and attempt the request
	// that created it. receipt is the store's receipt for the entry. It is
	// empty if a copy of the Begin may still be in flight.
	lockKey, attempt, receipt string
	ref                       leaseclient.Ref
	// handedBack is set by the first End or Abandon.
	handedBack atomic.Bool
	// refusal is set by an End whose outcome says that the effect has not arrived.
	refusal *refusal
}

// NewAccepted builds an accepted commit. It exists for implementations of
// [Gate]; adapters get theirs from Begin. cutoff is boot time of the clock; a
// prior outcome that is not empty says that the commit ended before.
func NewAccepted(c leaseclient.Commit, s Stamp, clock leaseclient.Clock, cutoff time.Duration, prior leaseclient.Outcome) *Accepted {
	return &Accepted{Commit: c, Stamp: s, clock: clock, cutoff: cutoff, prior: prior, lockKey: s.LockKey}
}

// Prior returns the outcome of an earlier commit with the same id, if that has
// already ended. The caller then reports that outcome and sends nothing. End
// and Abandon do nothing.
func (a *Accepted) Prior() (leaseclient.Outcome, bool) { return a.prior, a.prior != "" }

// Remaining is how long the effect may still be sent: the arrival bound,
// counted from the moment Begin was sent, on a clock that counts suspension.
// Use it as the deadline of the upstream call.
func (a *Accepted) Remaining() time.Duration { return a.cutoff - a.clock.Boot() }

// DueBefore reports whether the time to send this effect ends before that of another one.
func (a *Accepted) DueBefore(than *Accepted) bool { return a.cutoff < than.cutoff }

// Late is the last check, directly before the first byte is sent. If it is
// true, the caller must not send. It calls Abandon, and settlement finds the
// outcome.
func (a *Accepted) Late() bool { return a.Remaining() <= 0 }

// Settlement is the future result of settling abandoned commits.
type Settlement struct {
	done     chan struct{}
	outcomes []leaseclient.Outcome
}

// NewSettlement returns a settlement of n commits and the function that
// resolves it, once. It exists for implementations of [Gate].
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

// Wait returns the outcomes in the order of the commits given to Abandon. When
// ctx ends first, they are all OutcomeUnknown: settlement goes on without the
// caller.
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

// Replayer finishes accepted commits that their own sidecar did not finish. An
// adapter implements it for its kind and rebuilds exactly the bytes that the
// adapter would have sent, stamp included.
type Replayer interface {
	// Settle finishes the entries in order, and returns the outcomes of a
	// prefix of them. An entry's effect may already have arrived, and Settle
	// must detect that if its server allows it. An error says why Settle
	// stopped early, and the rest is retried later. So an effect that can never
	// be delivered must get OutcomeQuarantined instead of an error.
	//
	// The claim expires. Directly before sending each effect, the effector must
	// check [Claim.Late], and stop with [ErrClaimLate] if it is true.
	Settle(ctx context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error)
}
