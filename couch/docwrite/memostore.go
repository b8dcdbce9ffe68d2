package docwrite

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// MemoStore stores memos: short, expiring text records about writes that all sidecars need to see,
// such as idempotency records. It also reports commit outcomes. The lease store implements it.
type MemoStore interface {
	// Memo returns the text stored under the given scope and name, or "" if there is none.
	Memo(ctx context.Context, scope, name string) (string, error)
	// HasMemos reports whether any memo exists in the given scope.
	HasMemos(ctx context.Context, scope string) (bool, error)
	// KeepMemo stores text under the given scope and name for the duration keep. If a memo with
	// that name already exists, KeepMemo leaves it unchanged and returns its text.
	KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error)
	// ReplaceMemo is like KeepMemo, but also overwrites an existing memo if its text equals old.
	ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error)
	// Outcome returns the outcome of a commit. It returns [leaseclient.OutcomeUnknown] while the
	// commit is still open, and "" if the store has no record of it.
	Outcome(ctx context.Context, lockKey, commitID string) (leaseclient.Outcome, error)
}

// deletionBlockTTL is how long a document can't be deleted after a request to create it went
// unanswered. That request could still arrive and undo the deletion, but CouchDB and common
// gateways time requests out within this period.
const deletionBlockTTL = time.Minute

// ErrDeletionBlocked is wrapped by the error for a deletion that is refused because a delayed
// request to create the document may still arrive. The error's code is upstream_unavailable, even
// though CouchDB is healthy.
var ErrDeletionBlocked = errors.New("an earlier request to create the document may still reach CouchDB")

// doubtScope returns the [MemoStore] scope that lists a database's unanswered requests to create a
// document. There is one scope per database instead of per lock, because "locks: shared" allows a
// document to be deleted under any lock.
func doubtScope(database string) string { return "creations in doubt " + database }

// Admit runs the last checks before a write is accepted. It refuses to delete a document if a
// delayed request to create it may still arrive, and it binds the Idempotency-Key, if any, to the
// request.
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
				Detail: "cannot delete the document yet: an earlier request to create it went unanswered, and could still reach " +
					"CouchDB and undo the deletion; nothing was written, and a retry will be allowed within 60 s",
			}
		}
	}
	return w.bindIdempotencyKey(ctx, x)
}

// BulkAdmitter returns a function that does the work of [Writer.Admit] for each document of a
// _bulk_docs request. It first checks whether the database has any unanswered request to create a
// document. If there is none, that one call to the store covers all the deletions. The function is
// safe for concurrent use.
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

// deletesWinner reports whether the write deletes the document itself, as opposed to a losing leaf.
// A delayed creation could undo such a deletion.
func (x *Write) deletesWinner() bool { return x.Deletes && x.Loser == nil }
