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

// fieldResolves is a field in the stamp of a tombstone that only removes the loser of a conflict. Its value is the
// revision that stays. Such a tombstone says nothing about the document, so it never wins against another leaf.
const fieldResolves = "resolves"

// maxResolve bounds how often the leaves are read again while a conflict is resolved.
const maxResolve = 3

// Resolution describes the accepted write for which a conflict is resolved.
type Resolution struct {
	Database, ID string
	StampPath    policy.StampPath
	// Shared is set if the leaves may carry stamps of several locks. Their fencing tokens cannot be compared then.
	Shared bool
	Stamp  fence.Stamp
	// Replaced is the revision that the write has replaced; none for a creation.
	Replaced request.Revision
	Header   http.Header
	// Late reports whether the time for the write is over. It is called directly before each removal.
	Late func() bool
}

// outranks orders leaves by fencing token, and then by the time of acceptance. Leaves that are
// equal in both are ordered by CouchDB's rules, so that every sidecar decides alike.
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

// isResolutionTombstone reports whether a leaf is a tombstone that only removes the loser of a conflict.
func (d *Document) isResolutionTombstone(stampPath policy.StampPath) bool {
	o, err := jsonedit.ParseObject(d.Body, jsonedit.Limits{MaxBytes: MaxResponse})
	if err != nil {
		return false
	}
	stamp, _ := stampAt(o, stampPath)
	_, found := stamp.Field(fieldResolves)
	return d.Deleted && found
}

// isRival reports whether other replicas may have stored this leaf instead of the write. Such a leaf was written through
// a sidecar, and replaces the same revision. Any other leaf comes from replication, and is left for the application to
// merge. Two creations are rivals only if their fencing tokens differ, since the other worker may have got 201.
func (n Resolution) isRival(d *Document) bool {
	switch {
	case d.Stamp == nil:
		return false
	case n.Replaced.IsZero():
		return d.WrittenBy(n.Stamp.CommitID) || d.Stamp.LockKey == n.Stamp.LockKey && d.Stamp.Token != n.Stamp.Token
	}
	return slices.Contains(d.Ancestors(), n.Replaced)
}

// Resolve removes conflicts after a write has missed its quorum. Other replicas may have stored a different write, and
// CouchDB would pick an arbitrary winner. Resolve keeps the leaf with the highest token, and among those the one that
// was accepted last. It replaces the others with stamped tombstones, and returns the leaf that it has kept.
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
			return nil, errors.New("resolve conflict: the document has no leaf that counts")
		}
		again := false
		for _, d := range leaves {
			if d == best || d.Deleted || !n.isRival(d) {
				continue
			}
			// The tombstone can become the winner when the document is deleted.
			n.Stamp.Origins = best.origins()
			status, err := c.remove(ctx, n, d.Rev, best.Rev)
			switch {
			case err != nil:
				return nil, err
			case status == http.StatusConflict:
				again = true
			case status >= http.StatusBadRequest && status != http.StatusForbidden:
				// 403 is expected: a guard may forbid this lease to remove the write of a later lease.
				return nil, fmt.Errorf("resolve conflict: CouchDB answered %d", status)
			}
		}
		if !again {
			return best, nil
		}
	}
	return nil, errors.New("resolve conflict: the document keeps changing")
}

// remove replaces a leaf by a tombstone.
func (c *Client) remove(ctx context.Context, n Resolution, rev, stands request.Revision) (int, error) {
	if n.Late() {
		return 0, ErrLate
	}
	marked, err := resolvingStamp(n.Stamp, stands)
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

// resolvingStamp returns the stamp of a tombstone that only removes the loser of a conflict.
func resolvingStamp(s fence.Stamp, stands request.Revision) ([]byte, error) {
	stamp, err := jsonedit.ParseObject(s.Document(), jsonedit.Limits{})
	if err != nil {
		return nil, fmt.Errorf("stamp tombstone: %w", err)
	}
	marked, err := stamp.With(jsonedit.Field{Name: fieldResolves, Value: jsonedit.Quote(stands.String())})
	if err != nil {
		return nil, fmt.Errorf("stamp tombstone: %w", err)
	}
	return marked, nil
}
