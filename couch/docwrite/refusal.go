package docwrite

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// outcomeWaitTimeout bounds the wait of one request for the endings of its refused writes.
const outcomeWaitTimeout = 10 * time.Second

// withOutcomeTimeout returns the context of that wait. CouchDB may have used up the time of the request.
func withOutcomeTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), outcomeWaitTimeout)
}

// settlerCouldWrite reports whether a settler could store a write that has failed with a response, or without one.
// A replaced revision never comes back, and the guard's lease_lost is as final.
func (x *Write) settlerCouldWrite(a *Response) bool {
	m := ClassifyResponse(a)
	final := m == Conflict || m == MissedQuorum || m == Refused && refusedFor(a, leaseLostPrefix)
	return !final && !x.Plan.BodyOmitted
}

// verifyRefusal returns the refusal of an accepted write once no settler can store that write. Otherwise it returns the
// result of the settler, or says that the outcome is unknown.
// This is rule STORED_REFUSAL of e2e/model.
func (w *Writer) verifyRefusal(ctx context.Context, x *Write, refusal Result) Result {
	if !x.Accepted.AwaitOutcomeStored(ctx) {
		return Result{Err: cancellationUnconfirmed()}
	}
	if !x.Accepted.Late() {
		return refusal
	}
	// A settler always leaves a record of its outcome.
	switch o, err := w.Memos.Outcome(ctx, x.Ref.LockKey, x.Commit.ID); {
	case err != nil:
		return Result{Err: cancellationUnconfirmed()}
	case o == "", o == leaseclient.OutcomeCancelled, o == leaseclient.OutcomeRefused:
		return refusal
	default:
		return w.settledResult(ctx, x, o, nil)
	}
}

// cancellationUnconfirmed is the error for a failed write that may still be in the commit log.
func cancellationUnconfirmed() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeOutcomeUnknown, Op: "write", RetryAfter: time.Second,
		Detail: "CouchDB has not taken the write, and the lease store has not confirmed its cancellation; it may still arrive",
	}
}
