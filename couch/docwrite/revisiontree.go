package docwrite

import (
	"context"
	"net/http"
	"slices"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/leaseclient"
)

// writeState describes whether CouchDB has stored a write, and if not, whether it still could. It
// is derived from the document's revision tree.
type writeState uint8

const (
	// stateOpen means that the write isn't stored and the document hasn't changed since the writer
	// read it. The original request may still arrive, and the write can be replayed.
	stateOpen writeState = iota
	// stateStored means that CouchDB stored the write, although a later revision may have replaced
	// it since.
	stateStored
	// stateSuperseded means that another write replaced this write's base revision, so this write
	// can never be stored.
	stateSuperseded
	// stateQuarantined means that a replayer has already decided to set the write aside for an
	// operator. It has written a barrier, a revision that makes CouchDB refuse the write.
	stateQuarantined
	// stateStrayCreation means that the write would create the document, but isn't stored. The
	// document has changed since the writer read it, and is now deleted or missing. CouchDB would
	// therefore still accept the write if it arrived late.
	stateStrayCreation
	// stateUnknown means that a revision that might be the write can't be read, for example because
	// compaction removed it.
	stateUnknown
)

// maxAncestors is the maximum number of revisions per branch that are read when searching for a
// write.
const maxAncestors = 20

// searchResult is the result of searching a document's revision tree for a write.
type searchResult struct {
	writeState writeState
	// revision is the revision that the write created. It is nil if the write wasn't found.
	revision *Document
	winner   *Document
}

// findWrite searches all branches of a document's revision tree for the revision whose stamp has
// the given commit ID.
func (c *Client) findWrite(ctx context.Context, e Payload, commitID string, login http.Header) (searchResult, error) {
	leaves, err := c.readLeaves(ctx, e.Database, e.ID, login, func(b []byte) (*Document, error) { return readAllowingForeign(b, e.StampPath) })
	if err != nil {
		return searchResult{}, err
	}
	f, base := searchResult{winner: pickWinner(leaves)}, e.base()
	if i := slices.IndexFunc(leaves, func(d *Document) bool { return d.Rev.Gen > base.Gen && d.WrittenBy(commitID) }); i >= 0 {
		f.writeState, f.revision = stateStored, leaves[i]
		return f, nil
	}
	switch {
	case e.Rev == "" && f.winner.Rev == base, e.Rev != "" && slices.ContainsFunc(leaves, func(d *Document) bool { return d.Rev == base }):
		return f, nil
	case e.Plan.LegacyRev != "":
		f.writeState = e.Plan.legacyCreationState(leaves)
		return f, nil
	case e.Rev == "" && !f.winner.isLive():
		f.writeState = stateStrayCreation
	default:
		f.writeState = stateSuperseded
	}
	for _, leaf := range leaves {
		if err := c.searchBranch(ctx, e, commitID, login, leaf, &f); err != nil || f.writeState == stateStored {
			return f, err
		}
	}
	return f, nil
}

// searchBranch searches leaf and its ancestors for the revision that the commit wrote, and updates
// f with what it finds.
func (c *Client) searchBranch(ctx context.Context, e Payload, commitID string, login http.Header, leaf *Document, f *searchResult) error {
	revs, whole := e.candidates(leaf)
	for _, rev := range revs {
		d := leaf
		if rev != leaf.Rev {
			var err error
			if d, err = c.FetchRevision(ctx, e.Database, e.ID, e.StampPath, rev, login); err != nil {
				return err
			}
		}
		switch {
		case d == nil:
			whole = false
		case d.WrittenBy(commitID):
			f.writeState, f.revision = stateStored, d
			return nil
		case d.WrittenBy(barrierID(commitID, leaseclient.OutcomeQuarantined)):
			f.writeState = stateQuarantined
		case e.Rev != "" && !d.isBarrier() && whole:
			// Stop searching this branch, because this revision is someone else's ordinary write.
			// Only barriers (revisions written to block a delayed update) can lie between an update
			// and its base revision.
			return nil
		}
	}
	// Missing revisions make the state unknown, except for writes by v0.1.0. That release doesn't
	// record which revision a write replaces, so missing old revisions say nothing about its
	// writes.
	if !whole && e.Plan.Checked {
		f.writeState = stateUnknown
	}
	return nil
}

// candidates returns the revisions on the branch of leaf that might be the write, most likely
// first. whole is false if the list may be incomplete.
func (e Payload) candidates(leaf *Document) (revs []request.Revision, whole bool) {
	base, path := e.base(), leaf.path()
	oldest := path[len(path)-1].Gen
	if e.Rev != "" && oldest <= base.Gen && !slices.Contains(path, base) {
		return nil, true
	}
	revs = slices.DeleteFunc(path, func(r request.Revision) bool { return r.Gen <= base.Gen })
	if e.Rev != "" || e.Plan.Checked {
		slices.Reverse(revs)
	}
	return revs[:min(len(revs), maxAncestors)], oldest <= base.Gen+1 && (e.Rev != "" || len(revs) <= maxAncestors)
}

// path returns the revision of d followed by its ancestors, newest first.
func (d *Document) path() []request.Revision {
	return append([]request.Revision{d.Rev}, d.Ancestors()...)
}

// isLive reports whether the document exists and is not deleted.
func (d *Document) isLive() bool { return d.Exists && !d.Deleted }

// WrittenBy reports whether this revision was written by the given commit, or by another attempt at
// the same idempotent request.
func (d *Document) WrittenBy(commitID string) bool {
	return d.Stamp != nil && firstAttempt(d.Stamp.CommitID) == firstAttempt(commitID)
}

// pickWinner returns the winning leaf according to CouchDB's rules: an undeleted leaf beats a
// tombstone, and otherwise the higher revision wins. It returns an empty [Document] if there are no
// leaves.
func pickWinner(leaves []*Document) *Document {
	winner := &Document{}
	for _, d := range leaves {
		outlives := winner.Deleted && !d.Deleted
		later := winner.Deleted == d.Deleted && winner.Rev.Less(d.Rev)
		if !winner.Exists || outlives || later {
			winner = d
		}
	}
	return winner
}
