package docwrite

import (
	"context"
	"net/http"
	"slices"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/leaseclient"
)

// writeState says whether a write has landed, that is, whether CouchDB has stored it. It is read from the revision tree
// of the document.
type writeState uint8

const (
	// stateOpen: the write has not landed, and the document is as the write has found it. The write may
	// still arrive, and it may be repeated.
	stateOpen writeState = iota
	// stateStored: the write has landed. It may have been replaced since.
	stateStored
	// stateSuperseded: another write has replaced the revision that the write names, so the write can never land.
	stateSuperseded
	// stateQuarantined: the write was barred for quarantine.
	stateQuarantined
	// stateStrayCreation: the write is a creation that has not landed. The document has changed since, and
	// CouchDB would still take the creation.
	stateStrayCreation
	// stateUnknown: a revision that may be the write cannot be read, for example after a compaction.
	stateUnknown
)

// maxAncestors bounds how many ancestors of a leaf are read to find a write.
const maxAncestors = 20

// searchResult is the result of the search for a write in the revision tree of its document.
type searchResult struct {
	writeState writeState
	// revision is the revision of a write that has landed.
	revision *Document
	winner   *Document
}

// findWrite reads all leaves of a document, and looks for the revision of a commit.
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

// searchBranch looks for the revision of a commit on the branch of one leaf, and sets the result in f.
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
			// Only barriers can stand between an update and the revision that it names.
			return nil
		}
	}
	// v0.1.0 does not record the revision that a write replaces, so missing old revisions prove nothing about its writes.
	if !whole && e.Plan.Checked {
		f.writeState = stateUnknown
	}
	return nil
}

// candidates lists the revisions of a branch that may be the write, the most likely one first. whole is false if the
// list is incomplete.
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

// path returns the revisions of a leaf and its ancestors, the latest first.
func (d *Document) path() []request.Revision {
	return append([]request.Revision{d.Rev}, d.Ancestors()...)
}

// isLive reports whether the document exists and is not deleted.
func (d *Document) isLive() bool { return d.Exists && !d.Deleted }

// WrittenBy reports whether a revision was written by a commit, or by another attempt at the same request.
func (d *Document) WrittenBy(commitID string) bool {
	return d.Stamp != nil && firstAttempt(d.Stamp.CommitID) == firstAttempt(commitID)
}

// pickWinner returns the winner among leaves by CouchDB's rules. A living leaf comes before a
// deleted one, and then the higher revision wins.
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
