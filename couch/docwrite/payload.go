package docwrite

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jsonedit"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// PayloadVersion is the version of the format in which a [Payload] is stored in the commit log.
const PayloadVersion = 1

// Payload is a document write as it is stored in the commit log. It contains everything that
// settlement needs to replay the write, except for the stamp.
type Payload struct {
	Version  int    `json:"v"`
	Database string `json:"db"`
	ID       string `json:"id"`
	// Rev is the revision that the write replaces. It is empty if the write creates the document.
	Rev string `json:"rev,omitempty"`
	// StampPath is the location of the stamp within the document.
	StampPath policy.StampPath `json:"member"`
	// Shared allows the write to replace a document that was stamped under a different lock.
	Shared bool `json:"shared,omitempty"`
	// StampedOnly refuses the write if the stored document has no stamp.
	StampedOnly bool `json:"stamped_only,omitempty"`
	// FormerLock is the key of the document's old lock, if the write is allowed to move the
	// document to a new lock.
	FormerLock string `json:"from,omitempty"`
	// Doc is the document exactly as the worker sent it. It is omitted from the commit log if it is
	// too large.
	Doc []byte `json:"-"`
	// Plan is encoded separately, as a second JSON value after the other fields. See
	// [Payload.Encode].
	Plan Plan `json:"-"`
}

// Revision returns the revision that the write replaces, or the zero revision if the write creates
// the document.
func (e Payload) Revision() request.Revision {
	rev, _ := request.ParseRevision(e.Rev)
	return rev
}

// base returns the revision that the write is based on: the revision that it updates, or the
// tombstone if it recreates a deleted document. It returns the zero revision for a new document.
func (e Payload) base() request.Revision {
	rev, _ := request.ParseRevision(cmp.Or(e.Rev, e.Plan.Tombstone))
	return rev
}

// Encode serializes the payload as one line of JSON followed by the document. The line contains up
// to two JSON values. The first is the header, and a sidecar can decode it only if it knows every
// field. The second is the [Plan], in which a sidecar ignores fields that it doesn't know.
func (e Payload) Encode() ([]byte, error) {
	head, err := json.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode commit payload: %w", err)
	}
	if e.Plan != (Plan{}) {
		plan, err := json.Marshal(e.Plan)
		if err != nil {
			return nil, fmt.Errorf("encode commit payload: %w", err)
		}
		head = append(append(head, ' '), plan...)
	}
	head = append(head, '\n')
	if e.Plan.BodyOmitted {
		return head, nil
	}
	return append(head, e.Doc...), nil
}

// DecodePayload parses the result of [Payload.Encode].
func DecodePayload(b []byte) (Payload, error) {
	head, doc, ok := bytes.Cut(b, []byte{'\n'})
	if !ok {
		return Payload{}, errors.New("decode commit payload: missing newline after the header")
	}
	var e Payload
	dec := json.NewDecoder(bytes.NewReader(head))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&e); err != nil {
		return Payload{}, fmt.Errorf("decode commit payload: %w", err)
	}
	if rest := bytes.TrimSpace(head[dec.InputOffset():]); len(rest) > 0 {
		if err := json.Unmarshal(rest, &e.Plan); err != nil {
			return Payload{}, fmt.Errorf("decode commit payload: %w", err)
		}
	}
	if e.Version != PayloadVersion || e.Database == "" || e.ID == "" || e.StampPath == "" {
		return Payload{}, errors.New("decode commit payload: unsupported version, or missing database, document ID or stamp path")
	}
	for _, rev := range []string{e.Rev, e.Plan.LegacyRev, e.Plan.Tombstone, e.Plan.StandingWinner} {
		if _, ok := request.ParseRevision(rev); rev != "" && !ok {
			return Payload{}, errors.New("decode commit payload: malformed revision")
		}
	}
	e.Doc = doc
	return e, nil
}

// CommitTarget returns the string that identifies a document in the commit log: "database/id", with
// both parts percent-encoded.
func CommitTarget(database, id string) string {
	return request.Encode(database) + "/" + request.Encode(id)
}

// ParseCommitTarget parses the result of [CommitTarget].
func ParseCommitTarget(s string) (database, id string, err error) {
	a, b, ok := strings.Cut(s, "/")
	if !ok {
		return "", "", errors.New("parse document name in commit log: expected the form database/id")
	}
	if database, err = request.Decode(a); err != nil {
		return "", "", fmt.Errorf("parse document name in commit log: %w", err)
	}
	if id, err = request.Decode(b); err != nil {
		return "", "", fmt.Errorf("parse document name in commit log: %w", err)
	}
	return database, id, nil
}

// Stamped returns the document to send to CouchDB, with its ID, revision and stamp filled in. All
// other bytes are exactly as the worker sent them.
func (e Payload) Stamped(s fence.Stamp) ([]byte, error) {
	s.Origins = e.Plan.Origins
	if e.Plan.StandingWinner == "" {
		return e.WithEncodedStamp(s.Document())
	}
	survivor, _ := request.ParseRevision(e.Plan.StandingWinner)
	marked, err := resolvingStamp(s, survivor)
	if err != nil {
		return nil, err
	}
	return e.WithEncodedStamp(marked)
}

// WithEncodedStamp is like [Payload.Stamped], but takes a stamp that is already encoded as JSON.
func (e Payload) WithEncodedStamp(stamp []byte) ([]byte, error) {
	o, err := jsonedit.ParseObject(e.Doc, jsonedit.Limits{MaxBytes: MaxResponse})
	if err != nil {
		return nil, fmt.Errorf("stamp document: %w", err)
	}
	set := []jsonedit.Field{{Name: "_id", Value: jsonedit.Quote(e.ID)}}
	switch {
	case e.Rev != "":
		set = append(set, jsonedit.Field{Name: "_rev", Value: jsonedit.Quote(e.Rev)})
	case e.Plan.LegacyRev != "":
		named, err := e.Plan.revisionFields(o)
		if err != nil {
			return nil, err
		}
		set = append(set, named...)
	default:
		if _, found := o.Field("_rev"); found {
			o, err = jsonedit.ParseObject(o.Without("_rev"), jsonedit.Limits{MaxBytes: MaxResponse})
		}
		if err != nil {
			return nil, fmt.Errorf("stamp document: %w", err)
		}
	}
	at, err := fieldWithStamp(o, e.StampPath, stamp)
	if err != nil {
		return nil, err
	}
	return o.With(append(set, at)...)
}

// StampCheck combines the lease of a commit log entry with the payload's policy options, for
// checking a stored document's stamp.
func (e Payload) StampCheck(entry leaseclient.Entry) StampCheck {
	return StampCheck{LockKey: entry.LockKey, LeaseID: entry.LeaseID, Token: entry.Token, Shared: e.Shared,
		StampedOnly: e.StampedOnly, FormerLock: e.FormerLock}
}
