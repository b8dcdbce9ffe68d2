package docwrite

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// MemoStore has the facts about writes that all sidecars share, apart from the open commits. The lease store implements
// it.
type MemoStore interface {
	// Memo returns the text that is kept under a name, or an empty one.
	Memo(ctx context.Context, scope, name string) (string, error)
	// HasMemos reports whether a scope has a text under any name.
	HasMemos(ctx context.Context, scope string) (bool, error)
	// KeepMemo keeps a text for a time. An earlier text of the name stays and is returned.
	KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error)
	// ReplaceMemo is KeepMemo, except that the new text also replaces the given old one.
	ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error)
	// Outcome is how a commit has ended: unknown while it is open, and empty if there is no record.
	Outcome(ctx context.Context, lockKey, commitID string) (leaseclient.Outcome, error)
}

// deletionBlockTTL is how long a document is not deleted after a creation of it was in doubt. CouchDB and common gateways time
// a request out within this time.
const deletionBlockTTL = time.Minute

// ErrDeletionBlocked is wrapped by the refusal of a deletion whose document may still be created. It comes with
// upstream_unavailable, although CouchDB is well.
var ErrDeletionBlocked = errors.New("a creation of the document is in doubt")

// doubtScope returns the scope of the creations in doubt. The scope is the database and not the lock,
// since a shared document can be deleted under any lock.
func doubtScope(database string) string { return "creations in doubt " + database }

// Admit is the last check of a write before it is accepted. It refuses the deletion of a document whose
// creation may still arrive, and ties an Idempotency-Key to its request.
func (w *Writer) Admit(ctx context.Context, x *Write) error {
	return w.admit(ctx, x, x.deletesWinner())
}

func (w *Writer) admit(ctx context.Context, x *Write, checksDoubt bool) error {
	if checksDoubt {
		switch doubt, err := w.Memos.Memo(ctx, doubtScope(x.Database), hashOf(x.ID)); {
		case err != nil:
			return err
		case doubt != "":
			return &leaseclient.Error{
				Code: leaseclient.CodeUpstreamUnavailable, Op: "delete document", RetryAfter: 5 * time.Second, Err: ErrDeletionBlocked,
				Detail: "CouchDB has not answered a creation of this document, which could still arrive and undo the deletion; " +
					"nothing was written, and the document can be deleted in 60 s at the latest",
			}
		}
	}
	return w.bindIdempotencyKey(ctx, x)
}

// BulkAdmitter returns [Writer.Admit] for the rows of a _bulk_docs. While no creation in the database is in doubt, one call to
// the store serves all deletions. The result is safe for concurrent use.
func (w *Writer) BulkAdmitter(ctx context.Context, database string) func(*Write) error {
	anyInDoubt := sync.OnceValues(func() (bool, error) { return w.Memos.HasMemos(ctx, doubtScope(database)) })
	return func(x *Write) error {
		if !x.deletesWinner() {
			return w.Admit(ctx, x)
		}
		inDoubt, err := anyInDoubt()
		if err != nil {
			return err
		}
		return w.admit(ctx, x, inDoubt)
	}
}

// deletesWinner reports whether a late creation could undo the write.
func (x *Write) deletesWinner() bool { return x.Deletes && x.Loser == nil }
