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

// PayloadVersion is the version of the format of an [Payload] in the commit log.
const PayloadVersion = 1

// Payload is one document write in the commit log. It has everything that a settler needs to repeat
// the write, except for the stamp.
type Payload struct {
	Version  int    `json:"v"`
	Database string `json:"db"`
	ID       string `json:"id"`
	// Rev is the revision that must be the winner; empty for a creation.
	Rev string `json:"rev,omitempty"`
	// StampPath is the path of the stamp.
	StampPath policy.StampPath `json:"member"`
	// Shared is set if stamps of other locks do not prevent the write.
	Shared bool `json:"shared,omitempty"`
	// StampedOnly is set if a stored document without a stamp prevents the write.
	StampedOnly bool `json:"stamped_only,omitempty"`
	// FormerLock is the old lock, if the write may move the document to a new one.
	FormerLock string `json:"from,omitempty"`
	// Doc is the document as the worker wrote it. The log omits it if it is too long.
	Doc []byte `json:"-"`
	// Plan follows the header in the log.
	Plan Plan `json:"-"`
}

// Revision returns the revision that the write replaces; none for a creation.
func (e Payload) Revision() request.Revision {
	rev, _ := request.ParseRevision(e.Rev)
	return rev
}

// base returns the revision that the writer has read before the write: the one that it replaces, a tombstone, or none.
func (e Payload) base() request.Revision {
	rev, _ := request.ParseRevision(cmp.Or(e.Rev, e.Plan.Tombstone))
	return rev
}

// Encode returns a line of JSON, followed by the document. The line has two values. All releases know every field of
// the first one, the header. In the second one, the plan, each release ignores the fields that it does not know.
func (e Payload) Encode() ([]byte, error) {
	head, err := json.Marshal(e)
	if err != nil {
		return nil, fmt.Errorf("encode effect: %w", err)
	}
	if e.Plan != (Plan{}) {
		plan, err := json.Marshal(e.Plan)
		if err != nil {
			return nil, fmt.Errorf("encode effect: %w", err)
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
		return Payload{}, errors.New("decode effect: no document")
	}
	var e Payload
	dec := json.NewDecoder(bytes.NewReader(head))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&e); err != nil {
		return Payload{}, fmt.Errorf("decode effect: %w", err)
	}
	if rest := bytes.TrimSpace(head[dec.InputOffset():]); len(rest) > 0 {
		if err := json.Unmarshal(rest, &e.Plan); err != nil {
			return Payload{}, fmt.Errorf("decode effect: %w", err)
		}
	}
	if e.Version != PayloadVersion || e.Database == "" || e.ID == "" || e.StampPath == "" {
		return Payload{}, errors.New("decode effect: unknown version or a part is missing")
	}
	for _, rev := range []string{e.Rev, e.Plan.LegacyRev, e.Plan.Tombstone, e.Plan.StandingWinner} {
		if _, ok := request.ParseRevision(rev); rev != "" && !ok {
			return Payload{}, errors.New("decode effect: malformed revision")
		}
	}
	e.Doc = doc
	return e, nil
}

// CommitTarget returns the name of a document in the commit log.
func CommitTarget(database, id string) string {
	return request.Encode(database) + "/" + request.Encode(id)
}

// ParseCommitTarget parses the result of [CommitTarget].
func ParseCommitTarget(s string) (database, id string, err error) {
	a, b, ok := strings.Cut(s, "/")
	if !ok {
		return "", "", errors.New("parse commit target: no document")
	}
	if database, err = request.Decode(a); err != nil {
		return "", "", fmt.Errorf("parse commit target: %w", err)
	}
	if id, err = request.Decode(b); err != nil {
		return "", "", fmt.Errorf("parse commit target: %w", err)
	}
	return database, id, nil
}

// Stamped returns the document as CouchDB gets it: with its id, its stamp, and the revision that it
// replaces or makes. All other bytes are as the worker wrote them.
func (e Payload) Stamped(s fence.Stamp) ([]byte, error) {
	s.Origins = e.Plan.Origins
	if e.Plan.StandingWinner == "" {
		return e.WithEncodedStamp(s.Document())
	}
	stands, _ := request.ParseRevision(e.Plan.StandingWinner)
	marked, err := resolvingStamp(s, stands)
	if err != nil {
		return nil, err
	}
	return e.WithEncodedStamp(marked)
}

// WithEncodedStamp is [Payload.Stamped] for an encoded stamp.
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

// StampCheck returns the terms of an entry of the log.
func (e Payload) StampCheck(entry leaseclient.Entry) StampCheck {
	return StampCheck{LockKey: entry.LockKey, LeaseID: entry.LeaseID, Token: entry.Token, Shared: e.Shared, StampedOnly: e.StampedOnly, FormerLock: e.FormerLock}
}
