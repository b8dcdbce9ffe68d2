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

// finish ends a commit according to CouchDB's response, and returns the response for the worker. a is nil if CouchDB
// has not responded.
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

// tryEnd ends a commit if CouchDB's response or the document shows the outcome. It returns false for a write that stays in
// doubt.
func (w *Writer) tryEnd(ctx context.Context, x *Write, a *Response) (Result, bool) {
	as := func(o leaseclient.Outcome, r Result) (Result, bool) {
		w.Gate.End(x.Accepted, o)
		x.replayable = o != leaseclient.OutcomeConfirmed && x.settlerCouldWrite(a)
		return r, true
	}
	// After the time limit of the write, a settler may have repeated it.
	m, late := ClassifyResponse(a), x.Accepted.Late()
	switch {
	case m == Done, m == MissedQuorum && x.Loser != nil:
		return as(leaseclient.OutcomeConfirmed, Result{Response: a})
	case (m == Refused || m == DatabaseMissing) && !late:
		return as(leaseclient.OutcomeRefused, Result{Response: a})
	case (m == Busy || m == LoginRefused) && !late:
		return as(leaseclient.OutcomeCancelled, Result{Response: a})
	case x.notSent && !late:
		// The worker may retry or give up, as it would without the sidecar. So the write must not land later.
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

// abandon hands writes in doubt to settlement, and waits for their results until ctx ends.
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

// settledResult returns the result of a commit that somebody else has ended. repeated is CouchDB's response to the settler of
// this process, if there was one.
func (w *Writer) settledResult(ctx context.Context, x *Write, o leaseclient.Outcome, repeated *Response) Result {
	if o != leaseclient.OutcomeConfirmed && o != leaseclient.OutcomeRefused {
		return Result{Err: OutcomeUnknown()}
	}
	if repeated != nil && (repeated.Status < http.StatusMultipleChoices) == (o == leaseclient.OutcomeConfirmed) {
		// The settler may have logged in as the sidecar. Its session is not for the worker.
		repeated.Header.Del("Set-Cookie")
		return Result{Response: repeated}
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

// supersededError returns the error for a write whose revision another write has replaced.
func (x *Write) supersededError(winner *Document) error {
	if x.Digest != nil && winner.isBarrierFor(x.Commit.ID) {
		return notWritten()
	}
	if err := CheckStamp(winner.Stamp, x.stampCheck()); leaseclient.CodeOf(err) == leaseclient.CodeLost {
		return err
	}
	return ErrConflict
}

// savedResponse builds the response that CouchDB has sent for a write that was later found in the database.
func (w *Writer) savedResponse(x *Write, rev request.Revision) *Response {
	a := &Response{http.StatusCreated, responseHeader(), append(savedRow(x.ID, rev), '\n')}
	a.Header.Set("Etag", `"`+rev.String()+`"`)
	a.Header.Set("Location", w.Client.Address(request.Document(x.Database, x.ID)).String())
	if x.Deletes {
		a.Status = http.StatusOK
	}
	return a
}

// ErrInDoubt is wrapped by [OutcomeUnknown]. It tells a missing response of CouchDB from a missing reply of the lease store.
var ErrInDoubt = errors.New("CouchDB has not confirmed the write")

// OutcomeUnknown is the error for an accepted write whose result is not known.
func OutcomeUnknown() *leaseclient.Error {
	return &leaseclient.Error{
		Code: leaseclient.CodeOutcomeUnknown, Op: "write", RetryAfter: time.Second, Err: ErrInDoubt,
		Detail: "the write was accepted and its answer never came; it is being settled",
	}
}

// notWritten is the error for an accepted write that can never land, and that may be sent again.
func notWritten() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeUpstreamUnavailable, Op: "write", RetryAfter: time.Second,
		Detail: "the write did not get through to CouchDB, and nothing was written",
	}
}
