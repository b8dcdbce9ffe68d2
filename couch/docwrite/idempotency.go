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
	// idempotencyTTL is how long the request and the response of an Idempotency-Key are kept.
	idempotencyTTL = time.Hour
	// maxRefusal bounds a refusal that is kept. After a longer one the repetition is carried out.
	maxRefusal = 1 << 10
	// maxAttempts bounds the commits of one Idempotency-Key.
	maxAttempts = 100
	// attemptSeparator separates the commit id of a request from the number of a later attempt.
	attemptSeparator = "_attempt"
	// A commit ends shortly after its worker has the response. A repetition waits for that up to outcomePolls times
	// outcomePollInterval.
	outcomePolls        = 10
	outcomePollInterval = 25 * time.Millisecond
)

// firstAttempt returns the commit id of the first attempt at a request.
func firstAttempt(commitID string) string {
	first, _, _ := strings.Cut(commitID, attemptSeparator)
	return first
}

// idempotencyConflict is the error for an Idempotency-Key that belongs to another request.
func idempotencyConflict() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeIdempotencyConflict, Op: "write", Detail: "the Idempotency-Key was used for another write of this document",
	}
}

// responseMemo returns the name of the memo with the response to a request.
func (x *Write) responseMemo(digest string) string { return hashOf(firstAttempt(x.Commit.ID), digest) }

// SaveResult stores CouchDB's response to an accepted write for repetitions under the same key. A refusal of the lease
// or the login is not kept, since the repetition may have another one.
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
		// Without the memo a repetition finds the outcome in the document.
		_, _ = w.Memos.KeepMemo(ctx, x.Ref.LockKey, x.responseMemo(digest), strconv.Itoa(a.Status)+" "+text, idempotencyTTL)
	}
}

// Recall returns the result of a request that was sent before with the same Idempotency-Key. Response and error are
// both nil if no earlier attempt has written anything, so that the write must be carried out.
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
	first, over, _ := strings.Cut(memo, " ")
	e := x.Payload
	e.Plan = Plan{Checked: memo != "", Tombstone: over}
	// CouchDB checks the login of the repetition with this request.
	f, err := w.Client.findWrite(ctx, e, x.Commit.ID, x.Login)
	if err != nil {
		return nil, retryReadError(err)
	}
	if f.writeState == stateUnknown && last == leaseclient.OutcomeRefused && firstAttempt(x.Commit.ID)+attemptSeparator+"2" == x.Commit.ID {
		f.writeState = stateSuperseded // The log has the outcome of the only attempt.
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
		// The barrier of an earlier attempt has the content that the worker has read.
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

// parseResponseMemo parses the memo of [Writer.SaveResult].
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

// nextAttempt gives a write the first commit id of its request that has not failed, since the log
// accepts an id only once. It returns the outcome of the latest attempt, or none.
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
		Detail: fmt.Sprintf("%d attempts under this Idempotency-Key have failed; use a new key", maxAttempts),
	}
}

// retryReadError returns the error for a repetition whose document cannot be read. The first attempt may be stored.
func retryReadError(err error) error {
	if a, ok := errors.AsType[*ResponseError](err); ok && a.Status < http.StatusInternalServerError {
		return err
	}
	return OutcomeUnknown()
}
