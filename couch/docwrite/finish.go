package docwrite

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// finish records the outcome of a commit based on CouchDB's response a, which is nil if none
// arrived. It returns the result to send to the worker. If the outcome is unclear, finish hands the
// write to settlement and waits.
func (w *Writer) finish(ctx context.Context, x *Write, a *Response) (*Response, error) {
	var r Result
	if _, ended := x.Accepted.Prior(); ended {
		r = w.PriorResult(ctx, x)
	} else if r, ended = w.tryEnd(ctx, x, a); !ended {
		r = w.abandon(ctx, x)[0]
	} else if x.replayable {
		waiting, cancel := withOutcomeTimeout(ctx)
		defer cancel()
		r = w.verifyRefusal(waiting, x, r)
	}
	w.SaveResult(ctx, x, r)
	return r.Response, r.Err
}

// tryEnd records the outcome of a commit if it can be determined from CouchDB's response or from
// the stored document. It returns false if the outcome is still unknown.
func (w *Writer) tryEnd(ctx context.Context, x *Write, a *Response) (Result, bool) {
	as := func(o leaseclient.Outcome, r Result) (Result, bool) {
		w.Gate.End(x.Accepted, o)
		x.replayable = o != leaseclient.OutcomeConfirmed && x.replayCouldStore(a)
		return r, true
	}
	// Once the send deadline has passed, a replayer may have sent this write too. From then on, a
	// failure of our own request doesn't prove that nothing was stored.
	m, late := ClassifyResponse(a), x.Accepted.Late()
	switch {
	case m == Done, m == MissedQuorum && x.Loser != nil:
		return as(leaseclient.OutcomeConfirmed, Result{Response: a})
	case (m == Refused || m == DatabaseMissing) && !late:
		return as(leaseclient.OutcomeRefused, Result{Response: a})
	case (m == Busy || m == LoginRefused) && !late:
		return as(leaseclient.OutcomeCancelled, Result{Response: a})
	case x.notSent && !late:
		// Nothing was sent, and the worker may now retry or give up, as it would without a sidecar.
		// Cancel the commit so that settlement doesn't store the write later.
		return as(leaseclient.OutcomeCancelled, Result{Err: notWritten()})
	}
	ctx, cancel := detached(ctx)
	defer cancel()
	if m == MissedQuorum {
		// Other replicas may have stored a different write.
		switch best, err := w.Client.Resolve(ctx, Resolution{
			Database: x.Database, ID: x.ID, StampPath: x.StampPath, Shared: x.Shared, Stamp: x.Accepted.Stamp, Replaced: x.Revision(),
			Header: x.Login, Late: func() bool { return false },
		}); {
		case err != nil:
		case best.WrittenBy(x.Commit.ID):
			return as(leaseclient.OutcomeConfirmed, Result{Response: a})
		default:
			return as(leaseclient.OutcomeRefused, Result{Err: cmp.Or[error](CheckStamp(best.Stamp, x.stampCheck()), ErrConflict)})
		}
	}
	switch f, err := w.Client.findWrite(ctx, x.Payload, x.Commit.ID, x.Login); {
	case err != nil:
	case f.writeState == stateStored && m == MissedQuorum:
		return as(leaseclient.OutcomeConfirmed, Result{Response: a})
	case f.writeState == stateStored:
		return as(leaseclient.OutcomeConfirmed, Result{Response: w.savedResponse(x, f.revision.Rev)})
	case f.writeState == stateQuarantined, late && (f.writeState == stateUnknown || m == Conflict && x.Rev == ""):
	case m == Conflict && !errors.Is(x.supersededError(f.winner), ErrConflict):
		return as(leaseclient.OutcomeRefused, Result{Err: x.supersededError(f.winner)})
	case m == Conflict, m == Failed, m == Refused:
		return as(leaseclient.OutcomeRefused, Result{Response: a})
	}
	return Result{}, false
}

// abandon hands writes with an unknown outcome over to settlement, and waits for their results
// until ctx is done.
func (w *Writer) abandon(ctx context.Context, xs ...*Write) []Result {
	as, pending := make([]*fence.Accepted, len(xs)), make([]*pendingWrite, len(xs))
	for i, x := range xs {
		as[i], pending[i] = x.Accepted, &pendingWrite{login: x.Login}
		if !x.streamed {
			pending[i].doc = x.Doc
		}
		w.Pending.put(x.Commit.ID, pending[i])
	}
	out := make([]Result, len(xs))
	for i, o := range w.Gate.Abandon(as...).Wait(ctx) {
		if o != leaseclient.OutcomeUnknown {
			w.Pending.drop(xs[i].Commit.ID)
		}
		out[i] = w.settledResult(ctx, xs[i], o, w.Pending.detach(pending[i]))
	}
	return out
}

// settledResult builds the worker's result for a write whose outcome o was recorded elsewhere,
// either by a replayer or by an earlier request. If this process replayed the write, repeated is
// CouchDB's response to the replay. Otherwise it is nil.
func (w *Writer) settledResult(ctx context.Context, x *Write, o leaseclient.Outcome, replayed *Response) Result {
	if o != leaseclient.OutcomeConfirmed && o != leaseclient.OutcomeRefused {
		return Result{Err: OutcomeUnknown()}
	}
	if replayed != nil && (replayed.Status < http.StatusMultipleChoices) == (o == leaseclient.OutcomeConfirmed) {
		// The replay may have used the sidecar's credentials, whose session cookie must not leak to
		// the worker.
		replayed.Header.Del("Set-Cookie")
		return Result{Response: replayed}
	}
	switch f, err := w.Client.findWrite(ctx, x.Payload, x.Commit.ID, x.Login); {
	case err != nil:
	case f.writeState == stateStored:
		return Result{Response: w.savedResponse(x, f.revision.Rev)}
	case f.writeState == stateSuperseded && o == leaseclient.OutcomeRefused:
		return Result{Err: x.supersededError(f.winner)}
	}
	return Result{Err: OutcomeUnknown()}
}

// supersededError returns the error for a write whose base revision has been replaced by another
// revision. That is normally [ErrConflict]. It is lease_lost if a later lease wrote the winning
// revision.
//
// The winning revision may also be a barrier, an unchanged copy that was written only to block this
// write. If the request has an Idempotency-Key, the error then says that a retry is safe.
func (x *Write) supersededError(winner *Document) error {
	if x.Digest != nil && winner.isBarrierFor(x.Commit.ID) {
		return notWritten()
	}
	if err := CheckStamp(winner.Stamp, x.stampCheck()); leaseclient.CodeOf(err) == leaseclient.CodeLost {
		return err
	}
	return ErrConflict
}

// savedResponse reconstructs the success response that CouchDB sends when it stores a write as
// revision rev.
func (w *Writer) savedResponse(x *Write, rev request.Revision) *Response {
	a := &Response{http.StatusCreated, responseHeader(), append(savedRow(x.ID, rev), '\n')}
	a.Header.Set("Etag", `"`+rev.String()+`"`)
	a.Header.Set("Location", w.Client.Address(request.Document(x.Database, x.ID)).String())
	if x.Deletes {
		a.Status = http.StatusOK
	}
	return a
}

// ErrInDoubt is wrapped by the error that [OutcomeUnknown] returns. It lets callers distinguish a
// missing response from CouchDB from a missing reply from the lease store.
var ErrInDoubt = errors.New("CouchDB has not confirmed the write")

// OutcomeUnknown returns the lease_outcome_unknown error for an accepted write that may or may not
// have been stored.
func OutcomeUnknown() *leaseclient.Error {
	return &leaseclient.Error{
		Code: leaseclient.CodeOutcomeUnknown, Op: "write", RetryAfter: time.Second, Err: ErrInDoubt,
		Detail: "the sidecar accepted the write, but CouchDB has not confirmed it; it may have been stored, or may be stored later",
	}
}

// notWritten returns the error for an accepted write that wasn't stored and never will be, so the
// worker can safely retry it.
func notWritten() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeUpstreamUnavailable, Op: "write", RetryAfter: time.Second,
		Detail: "the write did not reach CouchDB and nothing was written; it is safe to retry",
	}
}
