package docwrite

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// outcomeWaitTimeout is how long one request waits for the lease store to record the outcomes of
// its refused writes.
const outcomeWaitTimeout = 10 * time.Second

// withOutcomeTimeout returns a context for waiting until the lease store has recorded an outcome.
// It ignores the deadline of ctx, because waiting for CouchDB may already have used up the
// request's time.
func withOutcomeTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), outcomeWaitTimeout)
}

// settlerCouldWrite reports whether settlement could still replay and store a write that failed
// with response a (nil if there was none). It can't if the commit log lacks the document. It also
// can't after a conflict or a lease_lost error from the guard, because both are permanent.
func (x *Write) settlerCouldWrite(a *Response) bool {
	m := ClassifyResponse(a)
	final := m == Conflict || m == MissedQuorum || m == Refused && refusedFor(a, leaseLostPrefix)
	return !final && !x.Plan.BodyOmitted
}

// verifyRefusal waits until settlement can no longer store a refused write, and then returns
// refusal. If settlement finished the commit first with a different outcome, it returns that result
// instead. If the lease store doesn't confirm the outcome in time, it returns
// lease_outcome_unknown. This implements the STORED_REFUSAL rule of the model in e2e/model.
func (w *Writer) verifyRefusal(ctx context.Context, x *Write, refusal Result) Result {
	if !x.Accepted.AwaitOutcomeStored(ctx) {
		return Result{Err: cancellationUnconfirmed()}
	}
	if !x.Accepted.Late() {
		return refusal
	}
	// The send deadline has passed, so settlement may have finished the commit first. Settlement
	// always records its outcome, so the refusal stands if there is no record.
	switch o, err := w.Memos.Outcome(ctx, x.Ref.LockKey, x.Commit.ID); {
	case err != nil:
		return Result{Err: cancellationUnconfirmed()}
	case o == "", o == leaseclient.OutcomeCancelled, o == leaseclient.OutcomeRefused:
		return refusal
	default:
		return w.settledResult(ctx, x, o, nil)
	}
}

// cancellationUnconfirmed returns the error for a failed write that may still be in the commit log,
// from which settlement could replay it.
func cancellationUnconfirmed() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeOutcomeUnknown, Op: "write", RetryAfter: time.Second,
		Detail: "the write to CouchDB failed, but the lease store has not confirmed its cancellation, " +
			"so it may still be replayed and stored",
	}
}
