package docwrite

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// idempotencyTTL is how long the request digest and the response for an Idempotency-Key are
	// stored.
	idempotencyTTL = time.Hour
	// maxRefusal is the size in bytes of the largest error response that is saved for an
	// Idempotency-Key. If the response was larger, a retry executes the write again.
	maxRefusal = 1 << 10
	// maxAttempts is the maximum number of commits that can be made under one Idempotency-Key.
	maxAttempts = 100
	// attemptSeparator joins a request's original commit ID to the attempt number in the commit ID
	// of a retry.
	attemptSeparator = "_attempt"
	// A commit's outcome is recorded shortly after the worker receives the response. A retry that
	// arrives in between polls for the outcome up to outcomePolls times, outcomePollInterval apart.
	outcomePolls        = 10
	outcomePollInterval = 25 * time.Millisecond
)

// firstAttempt strips the attempt number from a commit ID, which yields the ID of the request's
// first attempt.
func firstAttempt(commitID string) string {
	first, _, _ := strings.Cut(commitID, attemptSeparator)
	return first
}

// idempotencyConflict returns the error for an Idempotency-Key that was already used for a
// different request.
func idempotencyConflict() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeIdempotencyConflict, Op: "write",
		Detail: "this Idempotency-Key was already used for a different write to this document; use a new Idempotency-Key",
	}
}

// responseMemo returns the name of the memo that stores the response to the request with the given
// digest.
func (x *Write) responseMemo(digest string) string { return hashOf(firstAttempt(x.Commit.ID), digest) }

// SaveResult saves CouchDB's response to an accepted write, so that it can be returned to retries
// with the same Idempotency-Key. A refusal caused by the lease or the credentials isn't saved,
// because a retry may use a different lease or different credentials.
func (w *Writer) SaveResult(ctx context.Context, x *Write, r Result) {
	w.unbindIfLeaseLost(ctx, x, r)
	a := r.Response
	if x.Digest == nil || x.Accepted == nil || a == nil {
		return
	}
	text := string(a.Body)
	if rev, ok := revisionIn(a.Body); ok && a.Status < http.StatusMultipleChoices {
		text = rev.String()
	} else if ClassifyResponse(a) != Refused || len(text) > maxRefusal || refusedFor(a, writersOnlyPrefix) || refusedFor(a, leaseLostPrefix) {
		return
	}
	ctx, cancel := detached(ctx)
	defer cancel()
	if digest, err := x.Digest(); err == nil {
		// Errors are ignored, because a retry can also determine the outcome from the stored
		// document.
		_, _ = w.Memos.KeepMemo(ctx, x.Ref.LockKey, x.responseMemo(digest), strconv.Itoa(a.Status)+" "+text, idempotencyTTL)
	}
}

// Recall returns the result of an earlier request with the same Idempotency-Key. It returns nil,
// nil if no earlier attempt has written anything, in which case the caller must perform the write.
func (w *Writer) Recall(ctx context.Context, x *Write) (*Response, error) {
	if x.Digest == nil {
		return nil, nil
	}
	last, err := w.nextAttempt(ctx, x)
	if err != nil {
		return nil, err
	}
	memo, err := w.Memos.Memo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID))
	if err != nil || memo == "" && last == "" {
		return nil, err
	}
	hasMemo := memo != ""
	if memo == unboundMemo {
		memo = ""
	}
	first, tombstone, _ := strings.Cut(memo, " ")
	e := x.Payload
	e.Plan = Plan{Checked: memo != "", Tombstone: tombstone}
	// This read also makes CouchDB authenticate the retry before any saved result is returned.
	f, err := w.Client.findWrite(ctx, e, x.Commit.ID, x.Login)
	if err != nil {
		return nil, retryReadError(err)
	}
	if f.writeState == stateUnknown && last == leaseclient.OutcomeRefused && firstAttempt(x.Commit.ID)+attemptSeparator+"2" == x.Commit.ID {
		f.writeState = stateSuperseded // There was only one attempt, and the log says that it was refused.
	}
	kept, err := w.Memos.Memo(ctx, x.Ref.LockKey, x.responseMemo(first))
	switch {
	case err != nil:
		return nil, err
	case memo == "" && last == leaseclient.OutcomeConfirmed:
		return w.recallUnbound(ctx, x, f)
	case memo == "" && last == leaseclient.OutcomeUnknown:
		return nil, OutcomeUnknown()
	case memo == "",
		kept == "" && f.writeState != stateStored && f.writeState != stateUnknown && last != leaseclient.OutcomeConfirmed && last != leaseclient.OutcomeUnknown:
		// An earlier attempt may have been blocked by a barrier, a revision that was written only
		// to make that attempt conflict. If so, base the retry on the barrier, which has the same
		// content as the revision that the worker read.
		if x.Rev != "" && hasMemo && f.winner.isBarrierFor(x.Commit.ID) {
			x.Rev, x.Winner = f.winner.Rev.String(), f.winner
		}
		return nil, nil
	}
	switch digest, err := x.Digest(); {
	case err != nil:
		return nil, err
	case digest != first:
		return nil, idempotencyConflict()
	case kept != "":
		return w.parseResponseMemo(x, kept)
	case f.writeState == stateStored:
		return w.savedResponse(x, f.revision.Rev), nil
	}
	return nil, OutcomeUnknown()
}

// parseResponseMemo rebuilds a response from the memo that [Writer.SaveResult] stored.
func (w *Writer) parseResponseMemo(x *Write, memo string) (*Response, error) {
	number, text, _ := strings.Cut(memo, " ")
	status, err := strconv.Atoi(number)
	if err != nil || http.StatusText(status) == "" {
		return nil, OutcomeUnknown()
	}
	if rev, ok := request.ParseRevision(text); ok {
		a := w.savedResponse(x, rev)
		a.Status = status
		return a, nil
	}
	return &Response{status, responseHeader(), []byte(text)}, nil
}

// nextAttempt chooses the commit ID for a request that may be a retry, and stores it in
// x.Commit.ID. The commit log accepts each ID only once, so each attempt has its own numbered ID.
// nextAttempt skips the IDs of attempts that were refused or quarantined. It returns the outcome of
// the latest attempt, or an empty outcome if there was none.
func (w *Writer) nextAttempt(ctx context.Context, x *Write) (last leaseclient.Outcome, err error) {
	x.Commit.ID = firstAttempt(x.Commit.ID)
	for n, polls := 1, 0; n <= maxAttempts; {
		switch o, err := w.Memos.Outcome(ctx, x.Ref.LockKey, x.Commit.ID); {
		case err != nil, o == "":
			return last, err
		case o == leaseclient.OutcomeRefused, o == leaseclient.OutcomeQuarantined:
			n++
			last, x.Commit.ID = o, firstAttempt(x.Commit.ID)+attemptSeparator+strconv.Itoa(n)
		case o == leaseclient.OutcomeUnknown && polls < outcomePolls:
			polls++
			retry.Sleep(ctx, outcomePollInterval)
		default:
			return o, nil
		}
	}
	return "", &leaseclient.Error{
		Code: leaseclient.CodeIdempotencyConflict, Op: "write",
		Detail: fmt.Sprintf("%d attempts with this Idempotency-Key have failed; use a new Idempotency-Key", maxAttempts),
	}
}

// retryReadError returns the error to report when a retry can't read the document. CouchDB
// responses below 500 are passed through. Any other failure becomes lease_outcome_unknown, because
// the first attempt may have been stored.
func retryReadError(err error) error {
	if a, ok := errors.AsType[*ResponseError](err); ok && a.Status < http.StatusInternalServerError {
		return err
	}
	return OutcomeUnknown()
}
