package registry

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// document is the JSON form in which a registry entry is stored in CouchDB.
type document struct {
	head
	Version   int             `json:"version"`
	LockKey   string          `json:"lock_key"`
	Identity  json.RawMessage `json:"identity"`
	Token     uint64          `json:"fencing_token"`
	LeaseID   string          `json:"lease_id"`
	Revoked   uint64          `json:"revoked_through"`
	Requests  []string        `json:"requests,omitempty"`
	UpdatedAt string          `json:"updated_at"`
}

// prefix returns the document ID prefix that all entries of this namespace share.
func (r *Registry) prefix() string { return r.opts.Namespace + ":" }

// idOf returns the document ID of an identity's registry entry.
func (r *Registry) idOf(id leaseclient.Identity) string {
	return r.prefix() + strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix)
}

// entryRecord returns a handle for reading and updating an identity's registry entry.
func (r *Registry) entryRecord(id leaseclient.Identity) record[document, leaseclient.Registered] {
	return record[document, leaseclient.Registered]{
		r: r, id: r.idOf(id), none: leaseclient.Registered{Identity: id}, decode: r.decodeEntry, merge: mergeEntries,
		encode: func(e leaseclient.Registered, rev string) (document, bool) {
			return r.encodeEntry(e, rev), e.Highest() > 0
		},
	}
}

// decodeEntry validates a stored document and converts it to a registry entry. If the document is
// malformed, the error wraps [ErrCorrupt].
func (r *Registry) decodeEntry(d *document) (leaseclient.Registered, error) {
	bad := func(problem string) (leaseclient.Registered, error) {
		return leaseclient.Registered{}, fmt.Errorf("%w: %s: %s", ErrCorrupt, d.ID, problem)
	}
	var canonical bytes.Buffer
	if d.Version != 1 {
		return bad("unsupported format version")
	}
	if err := json.Compact(&canonical, d.Identity); err != nil {
		return bad("the identity field is missing or invalid")
	}
	id, err := leaseclient.ParseCanonical(canonical.String())
	if err != nil || id.LockKey() != d.LockKey || r.idOf(id) != d.ID {
		return bad("the identity is invalid or does not match the lock key and document ID")
	}
	highest := max(d.Token, d.Revoked)
	if highest == 0 || highest > leaseclient.MaxToken || (d.Token == 0) != (d.LeaseID == "") {
		return bad("fencing_token, revoked_through or lease_id is invalid")
	}
	if len(d.Requests) > leaseclient.MaxRegisteredRequests {
		return bad("the requests field has too many elements")
	}
	for _, name := range d.Requests {
		if !requestName.MatchString(name) {
			return bad("the requests field contains a malformed name")
		}
	}
	return leaseclient.Registered{Identity: id, Token: d.Token, LeaseID: d.LeaseID, RevokedThrough: d.Revoked, Requests: d.Requests}, nil
}

// requestName matches the names that the lease store assigns to acquire requests.
var requestName = regexp.MustCompile(`^[0-9A-Za-z_-]{1,64}$`)

// appendRequests returns a copy of known with the new request names appended, skipping duplicates.
// If the list exceeds [leaseclient.MaxRegisteredRequests], the oldest names are dropped.
func appendRequests(known []string, requests ...string) []string {
	out := slices.Clone(known)
	for _, r := range requests {
		if r != "" && !slices.Contains(out, r) {
			out = append(out, r)
		}
	}
	return out[max(0, len(out)-leaseclient.MaxRegisteredRequests):]
}

// mergeEntries merges two conflicting revisions of a registry entry by taking the higher of each
// token. If both have the same token under different lease IDs, neither lease is treated as its
// owner.
func mergeEntries(a, b leaseclient.Registered) leaseclient.Registered {
	out := a
	out.RevokedThrough, out.Requests = max(a.RevokedThrough, b.RevokedThrough), appendRequests(a.Requests, b.Requests...)
	switch {
	case b.Token > a.Token:
		out.Token, out.LeaseID = b.Token, b.LeaseID
	case b.Token == a.Token && b.LeaseID != a.LeaseID && b.Token > 0:
		out.LeaseID = ambiguous
	}
	return out
}

// ambiguous replaces an ID on which two conflicting revisions disagree, and matches no real ID. It
// is used for lease IDs and for history IDs, which change whenever Valkey restarts or fails over.
const ambiguous = "-"

// encodeEntry converts a registry entry to the CouchDB document that replaces revision rev.
func (r *Registry) encodeEntry(e leaseclient.Registered, rev string) document {
	return document{
		head:    head{ID: r.idOf(e.Identity), Rev: rev},
		Version: 1, LockKey: e.Identity.LockKey(), Identity: json.RawMessage(e.Identity.Canonical()),
		Token: e.Token, LeaseID: e.LeaseID, Revoked: e.RevokedThrough, Requests: e.Requests, UpdatedAt: now(),
	}
}

func now() string { return time.Now().UTC().Format(time.RFC3339Nano) }
