package docwrite

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jsonedit"
	"github.com/starintel/fencerider/fence/policy"
)

// fieldResolves is the stamp field that marks a tombstone as having been written only to remove the
// losing leaf of a conflict. Its value is the surviving revision. Such a tombstone doesn't mean
// that the document was deleted, so conflict resolution never picks it as the winner.
const fieldResolves = "resolves"

// maxResolve is the maximum number of times that Resolve reads a document's leaves before it gives
// up.
const maxResolve = 3

// Resolution describes an accepted write that missed its quorum, whose conflicts [Client.Resolve]
// should remove.
type Resolution struct {
	Database, ID string
	StampPath    policy.StampPath
	// Shared is set if the leaves may have been stamped under different locks, in which case their
	// fencing tokens aren't comparable.
	Shared bool
	Stamp  fence.Stamp
	// Replaced is the revision that the write replaced. It is zero if the write created the
	// document.
	Replaced request.Revision
	Header   http.Header
	// Late reports whether the deadline for writing has passed. It is checked immediately before
	// each losing leaf is deleted.
	Late func() bool
}

// outranks reports whether leaf a should win a conflict with leaf b. The higher fencing token wins
// (unless shared is set), and then the write that was accepted later. Remaining ties are broken by
// CouchDB's own rules, so that all sidecars pick the same winner.
func outranks(a, b *Document, shared bool) bool {
	var s, o fence.Stamp
	if a.Stamp != nil {
		s = *a.Stamp
	}
	if b.Stamp != nil {
		o = *b.Stamp
	}
	switch {
	case !shared && s.Token != o.Token:
		return s.Token > o.Token
	case s.AcceptedAt != o.AcceptedAt:
		return s.AcceptedAt > o.AcceptedAt
	case a.Deleted != b.Deleted:
		return b.Deleted
	}
	return b.Rev.Less(a.Rev)
}

// isResolutionTombstone reports whether d is a tombstone that was written only to remove the losing
// leaf of a conflict.
func (d *Document) isResolutionTombstone(stampPath policy.StampPath) bool {
	o, err := jsonedit.ParseObject(d.Body, jsonedit.Limits{MaxBytes: MaxResponse})
	if err != nil {
		return false
	}
	stamp, _ := stampAt(o, stampPath)
	_, found := stamp.Field(fieldResolves)
	return d.Deleted && found
}

// isRival reports whether the leaf revision d is either the write itself or a competing write that
// other replicas may have stored instead. A competing write was made through a sidecar and replaces
// the same revision. Any other leaf came from replication, and is left for the application to
// merge.
//
// Two writes that both create the document compete only if they have the same lock and different
// fencing tokens. In any other case, the other worker may already have been told that its write
// succeeded (201).
func (n Resolution) isRival(d *Document) bool {
	switch {
	case d.Stamp == nil:
		return false
	case n.Replaced.IsZero():
		return d.WrittenBy(n.Stamp.CommitID) || d.Stamp.LockKey == n.Stamp.LockKey && d.Stamp.Token != n.Stamp.Token
	}
	return slices.Contains(d.Ancestors(), n.Replaced)
}

// Resolve removes conflicts after a write has missed its quorum. Other replicas may have stored a
// different write, and CouchDB would pick an arbitrary winner. Resolve instead picks the leaf with
// the highest fencing token, breaking ties in favor of the write that was accepted last. It
// replaces the competing leaves with stamped tombstones, and returns the surviving leaf.
func (c *Client) Resolve(ctx context.Context, n Resolution) (*Document, error) {
	for range maxResolve {
		leaves, err := c.Leaves(ctx, n.Database, n.ID, n.StampPath, n.Header)
		if err != nil {
			return nil, err
		}
		var best *Document
		for _, d := range leaves {
			if n.isRival(d) && !d.isResolutionTombstone(n.StampPath) && (best == nil || outranks(d, best, n.Shared)) {
				best = d
			}
		}
		if best == nil {
			return nil, errors.New("resolve conflict: no leaf revision of the document belongs to this write or a competing write")
		}
		again := false
		for _, d := range leaves {
			if d == best || d.Deleted || !n.isRival(d) {
				continue
			}
			// Copy the surviving revision's origins (the leases that published the writing jobs)
			// into the tombstone. If the document is deleted later, this tombstone can become the
			// winning revision.
			n.Stamp.Origins = best.origins()
			status, err := c.remove(ctx, n, d.Rev, best.Rev)
			switch {
			case err != nil:
				return nil, err
			case status == http.StatusConflict:
				again = true
			case status >= http.StatusBadRequest && status != http.StatusForbidden:
				// A 403 isn't treated as an error. The guard (our CouchDB validation function) may
				// refuse to let this lease delete a revision that a later lease wrote.
				return nil, fmt.Errorf("resolve conflict: CouchDB returned HTTP %d when deleting the losing revision", status)
			}
		}
		if !again {
			return best, nil
		}
	}
	return nil, errors.New("resolve conflict: gave up because other writers keep changing the document")
}

// remove deletes the losing leaf revision rev by writing a tombstone, and returns CouchDB's HTTP
// status. The parameter stands is the surviving revision, which is recorded in the tombstone's
// stamp.
func (c *Client) remove(ctx context.Context, n Resolution, rev, survivor request.Revision) (int, error) {
	if n.Late() {
		return 0, ErrLate
	}
	marked, err := resolvingStamp(n.Stamp, survivor)
	if err != nil {
		return 0, err
	}
	body, err := Payload{ID: n.ID, Rev: rev.String(), StampPath: n.StampPath, Doc: []byte(`{"_deleted":true}`)}.WithEncodedStamp(marked)
	if err != nil {
		return 0, err
	}
	res, err := c.Put(ctx, n.Database, n.ID, n.Header, func() io.Reader { return bytes.NewReader(body) }, int64(len(body)))
	if err != nil {
		return 0, err
	}
	return res.Status, nil
}

// resolvingStamp encodes the stamp for a tombstone that removes the losing leaf of a conflict. The
// parameter stands is the surviving revision, which is recorded in the stamp.
func resolvingStamp(s fence.Stamp, survivor request.Revision) ([]byte, error) {
	stamp, err := jsonedit.ParseObject(s.Document(), jsonedit.Limits{})
	if err != nil {
		return nil, fmt.Errorf("stamp tombstone: %w", err)
	}
	marked, err := stamp.With(jsonedit.Field{Name: fieldResolves, Value: jsonedit.Quote(survivor.String())})
	if err != nil {
		return nil, fmt.Errorf("stamp tombstone: %w", err)
	}
	return marked, nil
}
