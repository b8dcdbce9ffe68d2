package docwrite

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// unboundMemo is a placeholder that is stored under an Idempotency-Key while the key doesn't belong
// to any particular request. The next request that the commit log accepts under that key replaces
// the placeholder with its own digest.
const unboundMemo = "-"

// idempotencyMemo describes the record in the [MemoStore] that binds an Idempotency-Key to one
// particular request.
type idempotencyMemo struct {
	// text is the request's digest, followed by a space and, if the write recreates a deleted
	// document, the tombstone's revision.
	text string
	// deferred is set if a different record was already stored under the Idempotency-Key. The text
	// field is then stored only after the commit log has accepted the write.
	deferred bool
}

// bindIdempotencyKey stores the request's digest under its Idempotency-Key. If the key already
// holds the digest of a different request, the result depends on that other request:
//
//   - If the commit log has accepted it, bindIdempotencyKey returns an idempotency conflict.
//   - Otherwise it was refused or is still in flight. The key then belongs to neither request until
//     the commit log accepts one of them.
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

// bindAccepted binds an unbound Idempotency-Key to the request that the commit log has just
// accepted. Errors are ignored, because a retry can be compared with the stored document instead.
func (w *Writer) bindAccepted(ctx context.Context, x *Write) {
	if _, ended := x.Accepted.Prior(); x.idempotency.deferred && !ended {
		_, _ = w.replaceIdempotencyMemo(ctx, x, unboundMemo, x.idempotency.text)
	}
}

// unbindIfLeaseLost releases the Idempotency-Key of an accepted write that was then refused with
// lease_lost, so that the next lease holder can use the same key.
func (w *Writer) unbindIfLeaseLost(ctx context.Context, x *Write, r Result) {
	lost := leaseclient.CodeOf(r.Err) == leaseclient.CodeLost || r.Response != nil && refusedFor(r.Response, leaseLostPrefix)
	if x.idempotency.text == "" || !lost {
		return
	}
	ctx, cancel := detached(ctx)
	defer cancel()
	// Compare only the digests, because the stored memo may still contain the tombstone revision
	// that the first attempt saw.
	if memo, err := w.Memos.Memo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID)); err == nil && digestIn(memo) == digestIn(x.idempotency.text) {
		_, _ = w.replaceIdempotencyMemo(ctx, x, memo, unboundMemo) // on error, the key remains bound
	}
}

// digestIn extracts the request digest from the memo of an Idempotency-Key.
func digestIn(memo string) string {
	digest, _, _ := strings.Cut(memo, " ")
	return digest
}

// replaceIdempotencyMemo sets the memo of the write's Idempotency-Key to text, provided that it
// currently equals old. It returns the previous text.
func (w *Writer) replaceIdempotencyMemo(ctx context.Context, x *Write, old, text string) (string, error) {
	return w.Memos.ReplaceMemo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID), old, text, idempotencyTTL)
}

// recallUnbound returns the result for a retry whose Idempotency-Key has no stored request digest,
// although a write with that key has succeeded. It uses the saved response if there is one.
// Otherwise it compares the request with the stored revision.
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
