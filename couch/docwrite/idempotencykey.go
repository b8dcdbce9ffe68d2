package docwrite

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// unboundMemo is the memo of an Idempotency-Key that belongs to no known request. The next request that the log accepts
// under the key replaces this memo.
const unboundMemo = "-"

// idempotencyMemo is the memo that binds an Idempotency-Key to the request of a write.
type idempotencyMemo struct {
	// text is the digest of the request, and the tombstone that a creation replaces.
	text string
	// deferred is set if the text is stored only after the write is accepted.
	deferred bool
}

// bindIdempotencyKey keeps the digest of the request under its key. The key may have the digest of another request
// that the log has not accepted. That request may be refused or still under way, so the key is unbound
// until the log has accepted one of the two.
func (w *Writer) bindIdempotencyKey(ctx context.Context, x *Write) error {
	if x.Digest == nil {
		return nil
	}
	digest, err := x.Digest()
	if err != nil {
		return err
	}
	x.idempotency.text = digest + " " + x.Plan.Tombstone
	first, err := w.Memos.KeepMemo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID), x.idempotency.text, idempotencyTTL)
	if err != nil || first == "" || digestIn(first) == digest {
		return err
	}
	x.idempotency.deferred = true
	if first == unboundMemo {
		return nil
	}
	switch o, err := w.Memos.Outcome(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID)); {
	case err != nil:
		return err
	case o != "" && o != leaseclient.OutcomeCancelled:
		return idempotencyConflict()
	}
	switch was, err := w.replaceIdempotencyMemo(ctx, x, first, unboundMemo); {
	case err != nil:
		return err
	case was != first && was != unboundMemo && was != x.idempotency.text:
		return idempotencyConflict()
	}
	return nil
}

// bindAccepted gives an unbound key to the request that the log has accepted. If that fails, a repetition is compared
// with the stored document.
func (w *Writer) bindAccepted(ctx context.Context, x *Write) {
	if _, ended := x.Accepted.Prior(); x.idempotency.deferred && !ended {
		_, _ = w.replaceIdempotencyMemo(ctx, x, unboundMemo, x.idempotency.text)
	}
}

// unbindIfLeaseLost frees the key of an accepted write that is refused with lease_lost, for the next holder.
func (w *Writer) unbindIfLeaseLost(ctx context.Context, x *Write, r Result) {
	lost := leaseclient.CodeOf(r.Err) == leaseclient.CodeLost || r.Response != nil && refusedFor(r.Response, leaseLostPrefix)
	if x.idempotency.text == "" || !lost {
		return
	}
	ctx, cancel := detached(ctx)
	defer cancel()
	// The memo of a later attempt can name the tombstone of the first one.
	if memo, err := w.Memos.Memo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID)); err == nil && digestIn(memo) == digestIn(x.idempotency.text) {
		_, _ = w.replaceIdempotencyMemo(ctx, x, memo, unboundMemo) // the key stays bound if that fails
	}
}

// digestIn returns the digest that the memo of a key holds.
func digestIn(memo string) string {
	digest, _, _ := strings.Cut(memo, " ")
	return digest
}

// replaceIdempotencyMemo replaces the memo of a write's key if it has the old text. It returns the earlier text.
func (w *Writer) replaceIdempotencyMemo(ctx context.Context, x *Write, old, text string) (string, error) {
	return w.Memos.ReplaceMemo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID), old, text, idempotencyTTL)
}

// recallUnbound returns the result of a request whose key is unbound, although a write under that key is stored.
func (w *Writer) recallUnbound(ctx context.Context, x *Write, f searchResult) (*Response, error) {
	digest, err := x.Digest()
	if err != nil {
		return nil, err
	}
	switch kept, err := w.Memos.Memo(ctx, x.Ref.LockKey, x.responseMemo(digest)); {
	case err != nil:
		return nil, err
	case kept != "":
		return w.parseResponseMemo(x, kept)
	}
	return w.recallLegacy(x, f)
}
