package docwrite

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// unbound is the memo of an Idempotency-Key that belongs to no known request. The next request that the log accepts
// under the key replaces this memo.
const unbound = "-"

// keyMemo is the memo that binds an Idempotency-Key to the request of a write.
type keyMemo struct {
	// text is the digest of the request, and the tombstone that a creation replaces.
	text string
	// deferred is set if the text is stored only after the write is accepted.
	deferred bool
}

// bindKey keeps the digest of the request under its key. The key may have the digest of another request
// that the log has not accepted. That request may be refused or still under way, so the key is unbound
// until the log has accepted one of the two.
func (w *Writer) bindKey(ctx context.Context, x *Write) error {
	if x.Digest == nil {
		return nil
	}
	digest, err := x.Digest()
	if err != nil {
		return err
	}
	x.key.text = digest + " " + x.Plan.Tombstone
	first, err := w.Memory.KeepMemo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID), x.key.text, keyFor)
	if err != nil || first == "" || digestIn(first) == digest {
		return err
	}
	x.key.deferred = true
	if first == unbound {
		return nil
	}
	switch o, err := w.Memory.Outcome(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID)); {
	case err != nil:
		return err
	case o != "" && o != leaseclient.OutcomeCancelled:
		return otherRequest()
	}
	switch was, err := w.replaceKey(ctx, x, first, unbound); {
	case err != nil:
		return err
	case was != first && was != unbound && was != x.key.text:
		return otherRequest()
	}
	return nil
}

// bindAccepted gives an unbound key to the request that the log has accepted. If that fails, a repetition is compared
// with the stored document.
func (w *Writer) bindAccepted(ctx context.Context, x *Write) {
	if _, ended := x.Accepted.Prior(); x.key.deferred && !ended {
		_, _ = w.replaceKey(ctx, x, unbound, x.key.text)
	}
}

// unbindLost frees the key of an accepted write that is refused with lease_lost, for the next holder.
func (w *Writer) unbindLost(ctx context.Context, x *Write, r Result) {
	lost := leaseclient.CodeOf(r.Err) == leaseclient.CodeLost || r.Response != nil && refusedFor(r.Response, leaseLost)
	if x.key.text == "" || !lost {
		return
	}
	ctx, cancel := detached(ctx)
	defer cancel()
	// The memo of a later attempt can name the tombstone of the first one.
	if memo, err := w.Memory.Memo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID)); err == nil && digestIn(memo) == digestIn(x.key.text) {
		_, _ = w.replaceKey(ctx, x, memo, unbound) // the key stays bound if that fails
	}
}

// digestIn returns the digest that the memo of a key holds.
func digestIn(memo string) string {
	digest, _, _ := strings.Cut(memo, " ")
	return digest
}

// replaceKey replaces the memo of a write's key if it has the old text. It returns the earlier text.
func (w *Writer) replaceKey(ctx context.Context, x *Write, old, text string) (string, error) {
	return w.Memory.ReplaceMemo(ctx, x.Ref.LockKey, firstAttempt(x.Commit.ID), old, text, keyFor)
}

// recallUnbound returns the result of a request whose key is unbound, although a write under that key is stored.
func (w *Writer) recallUnbound(ctx context.Context, x *Write, f finding) (*Response, error) {
	digest, err := x.Digest()
	if err != nil {
		return nil, err
	}
	switch kept, err := w.Memory.Memo(ctx, x.Ref.LockKey, x.responseMemo(digest)); {
	case err != nil:
		return nil, err
	case kept != "":
		return w.keptResponse(x, kept)
	}
	return w.recallLegacy(x, f)
}
