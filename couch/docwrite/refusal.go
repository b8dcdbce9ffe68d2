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

// replayCouldStore reports whether a replayer could still store a write that has failed. a is
// CouchDB's response, or nil if there was none. A replay needs the document, so the result is false
// if the commit log omits it. The result is also false after a permanent failure: a conflict, or
// lease_lost from the guard (our CouchDB validation function).
func (x *Write) replayCouldStore(a *Response) bool {
	m := ClassifyResponse(a)
	final := m == Conflict || m == MissedQuorum || m == Refused && refusedFor(a, leaseLostPrefix)
	return !final && !x.Plan.BodyOmitted
}

// verifyRefusal makes sure that a replayer can't store a write after the worker has been told that
// it failed. It waits until the lease store has recorded the write's outcome, and then returns
// refusal. If a replayer finished the write first with a different outcome, it returns that result
// instead. If the lease store doesn't confirm the outcome in time, it returns
// lease_outcome_unknown.
//
// This implements the STORED_REFUSAL rule of the model in e2e/model.
func (w *Writer) verifyRefusal(ctx context.Context, x *Write, refusal Result) Result {
	if !x.Accepted.AwaitOutcomeStored(ctx) {
		return Result{Err: cancellationUnconfirmed()}
	}
	if !x.Accepted.Late() {
		return refusal
	}
	// The send deadline has passed, so a replayer may have finished the write first. A replayer
	// always records the outcome, so the refusal is still correct if there is no record.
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
