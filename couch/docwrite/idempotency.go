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
	// keyFor is how long the request and the response of an Idempotency-Key are kept.
	keyFor = time.Hour
	// maxRefusal bounds a refusal that is kept. After a longer one the repetition is carried out.
	maxRefusal = 1 << 10
	// maxAttempts bounds the commits of one Idempotency-Key.
	maxAttempts = 100
	// attemptMark separates the commit id of a request from the number of a later attempt.
	attemptMark = "_attempt"
	// A commit ends shortly after its worker has the response. A repetition waits for that up to endingPolls times
	// endingPause.
	endingPolls = 10
	endingPause = 25 * time.Millisecond
)

// firstAttempt returns the commit id of the first attempt at a request.
func firstAttempt(commitID string) string {
	first, _, _ := strings.Cut(commitID, attemptMark)
	return first
}

// otherRequest is the error for an Idempotency-Key that belongs to another request.
func otherRequest() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeIdempotencyConflict, Op: "write", Detail: "the Idempotency-Key was used for another write of this document",
	}
}

// responseMemo returns the name of the memo with the response to a request.
func (x *Write) responseMemo(digest string) string { return hashOf(firstAttempt(x.Commit.ID), digest) }

// KeepResult stores CouchDB's response to an accepted write for repetitions under the same key. A refusal of the lease
// or the login is not kept, since the repetition may have another one.
func (w *Writer) KeepResult(ctx context.Context, x *Write, r Result) {
	w.unbindLost(ctx, x, r)
	a := r.Response
	if x.Digest == nil || x.Accepted == nil || a == nil {
		return
	}
	text := string(a.Body)
	if rev, ok := revisionIn(a.Body); ok && a.Status < http.StatusMultipleChoices {
		text = rev.String()
	} else if MeaningOf(a) != Refused || len(text) > maxRefusal || refusedFor(a, writersOnly) || refusedFor(a, leaseLost) {
		return
	}
	ctx, cancel := detached(ctx)
	defer cancel()
	if digest, err := x.Digest(); err == nil {
		// Without the memo a repetition finds the outcome in the document.
		_, _ = w.Memory.KeepMemo(ctx, x.Ref.LockKey, x.responseMemo(digest), strconv.Itoa(a.Status)+" "+text, keyFor)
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
	memo, err := w.Memory.Memo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID))
	if err != nil || memo == "" && last == "" {
		return nil, err
	}
	hasMemo := memo != ""
	if memo == unbound {
		memo = ""
	}
	first, over, _ := strings.Cut(memo, " ")
	e := x.Effect
	e.Plan = Plan{Asked: memo != "", Tombstone: over}
	// CouchDB checks the login of the repetition with this request.
	f, err := w.Client.find(ctx, e, x.Commit.ID, x.Login)
	if err != nil {
		return nil, unreadable(err)
	}
	if f.writeState == unclear && last == leaseclient.OutcomeRefused && firstAttempt(x.Commit.ID)+attemptMark+"2" == x.Commit.ID {
		f.writeState = dead // The log has the outcome of the only attempt.
	}
	kept, err := w.Memory.Memo(ctx, x.Ref.LockKey, x.responseMemo(first))
	switch {
	case err != nil:
		return nil, err
	case memo == "" && last == leaseclient.OutcomeConfirmed:
		return w.recallUnbound(ctx, x, f)
	case memo == "" && last == leaseclient.OutcomeUnknown:
		return nil, OutcomeUnknown()
	case memo == "",
		kept == "" && f.writeState != landed && f.writeState != unclear && last != leaseclient.OutcomeConfirmed && last != leaseclient.OutcomeUnknown:
		// The barrier of an earlier attempt has the content that the worker has read.
		if x.Rev != "" && hasMemo && f.winner.bars(x.Commit.ID) {
			x.Rev, x.Winner = f.winner.Rev.String(), f.winner
		}
		return nil, nil
	}
	switch digest, err := x.Digest(); {
	case err != nil:
		return nil, err
	case digest != first:
		return nil, otherRequest()
	case kept != "":
		return w.keptResponse(x, kept)
	case f.writeState == landed:
		return w.saved(x, f.made.Rev), nil
	}
	return nil, OutcomeUnknown()
}

// keptResponse parses the memo of [Writer.KeepResult].
func (w *Writer) keptResponse(x *Write, memo string) (*Response, error) {
	number, text, _ := strings.Cut(memo, " ")
	status, err := strconv.Atoi(number)
	if err != nil || http.StatusText(status) == "" {
		return nil, OutcomeUnknown()
	}
	if rev, ok := request.ParseRevision(text); ok {
		a := w.saved(x, rev)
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
		switch o, err := w.Memory.Outcome(ctx, x.Ref.LockKey, x.Commit.ID); {
		case err != nil, o == "":
			return last, err
		case o == leaseclient.OutcomeRefused, o == leaseclient.OutcomeQuarantined:
			n++
			last, x.Commit.ID = o, firstAttempt(x.Commit.ID)+attemptMark+strconv.Itoa(n)
		case o == leaseclient.OutcomeUnknown && polls < endingPolls:
			polls++
			retry.Sleep(ctx, endingPause)
		default:
			return o, nil
		}
	}
	return "", &leaseclient.Error{
		Code: leaseclient.CodeIdempotencyConflict, Op: "write",
		Detail: fmt.Sprintf("%d attempts under this Idempotency-Key have failed; use a new key", maxAttempts),
	}
}

// unreadable returns the error for a repetition whose document cannot be read. The first attempt may be stored.
func unreadable(err error) error {
	if a, ok := errors.AsType[*ResponseError](err); ok && a.Status < http.StatusInternalServerError {
		return err
	}
	return OutcomeUnknown()
}
