package fence

import (
	"encoding/json"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// MaxOrigins limits how many senders' locks a document's stamp tracks in its [Origins].
const MaxOrigins = 16

// Origin identifies the lease under which a job's message was first published. It is used to stop
// an older result from overwriting a newer result in a document. The zero value means that the job
// has no origin.
type Origin struct {
	LockKey     string `json:"lock_key,omitempty"`
	Token       uint64 `json:"fencing_token,omitempty"`
	LeaseID     string `json:"lease_id,omitempty"`
	ExecutionID string `json:"execution_id,omitempty"`
	TraceID     string `json:"trace_id,omitempty"`
	// ViaLock and ViaToken are the lock key and fencing token of the last worker that forwarded the
	// message under a different job ID.
	ViaLock  string `json:"via_lock_key,omitempty"`
	ViaToken uint64 `json:"via_fencing_token,omitempty"`
}

func (o Origin) via() Origin { return Origin{LockKey: o.ViaLock, Token: o.ViaToken}.sanitized() }

// sanitized returns the origin with any invalid IDs cleared. If the lock key or the fencing token
// is invalid, it returns the zero Origin.
func (o Origin) sanitized() Origin {
	if _, err := leaseclient.ParseLockKey(o.LockKey); err != nil || o.Token == 0 || o.Token > leaseclient.MaxToken {
		return Origin{}
	}
	o.LeaseID, o.ExecutionID, o.TraceID = validID(o.LeaseID), validID(o.ExecutionID), validID(o.TraceID)
	return o
}

// validID returns id if it is a well-formed identifier, and "" otherwise.
func validID(id string) string {
	if leaseclient.ValidateIdentifier("id", id) != nil {
		return ""
	}
	return id
}

// Origins records, for each lock whose results have been stored in a document, the latest [Origin]
// from that lock. The most recently stored origin comes first and is complete. The other origins
// contain only a lock key and a fencing token.
//
// Origins values are comparable, and their encoding is deterministic. The zero value is an empty
// list.
type Origins struct{ encoded string }

// originsOf builds an [Origins] value from the first valid origin of each lock in all, up to
// [MaxOrigins] locks.
func originsOf(all []Origin) Origins {
	var kept []Origin
	for _, o := range all {
		o = o.sanitized()
		o.ViaLock, o.ViaToken = "", 0
		listed := slices.ContainsFunc(kept, func(k Origin) bool { return k.LockKey == o.LockKey })
		if o.Token == 0 || listed || len(kept) == MaxOrigins {
			continue
		}
		if len(kept) > 0 {
			o = Origin{LockKey: o.LockKey, Token: o.Token}
		}
		kept = append(kept, o)
	}
	if len(kept) == 0 {
		return Origins{}
	}
	b, _ := json.Marshal(kept) // strings and numbers always encode
	return Origins{string(b)}
}

// All returns the origins, with the most recently stored origin first.
func (s Origins) All() (all []Origin) {
	if s.encoded != "" {
		_ = json.Unmarshal([]byte(s.encoded), &all) // can't fail, because originsOf produced the JSON
	}
	return all
}

// Supersedes reports whether the document already contains a newer result than a write with origin
// o. That is the case if s has a higher fencing token for o's lock, or for the lock of the worker
// that forwarded the message (ViaLock).
//
// The forwarder's token is ignored if o is a newer result from the sender whose result was stored
// last, because results can be forwarded out of order.
func (s Origins) Supersedes(o Origin) bool {
	all := s.All()
	hasLater := func(o Origin) bool {
		return slices.ContainsFunc(all, func(stored Origin) bool { return stored.LockKey == o.LockKey && stored.Token > o.Token })
	}
	followsLast := len(all) > 0 && all[0].LockKey == o.LockKey && all[0].Token < o.Token
	return hasLater(o) || !followsLast && hasLater(o.via())
}

// SupersededError returns the error for a write under the lease ref that is refused because the
// document already contains a newer result.
func SupersededError(ref leaseclient.Ref) error {
	return withRef(&leaseclient.Error{
		Code: leaseclient.CodeSuperseded, Op: "check winner",
		Detail: "the document already contains a newer result than this job's message; skip this write and acknowledge the job",
	}, ref)
}

// With returns the origins to store in the document after a write with origin o. The caller must
// have checked that s doesn't supersede o. If the write has no origin, With returns s unchanged.
func (s Origins) With(o Origin) Origins {
	if o.Token == 0 {
		return s
	}
	return originsOf(append([]Origin{o, o.via()}, s.All()...))
}

// MarshalJSON implements [json.Marshaler].
func (s Origins) MarshalJSON() ([]byte, error) {
	if s.encoded == "" {
		return []byte("[]"), nil
	}
	return []byte(s.encoded), nil
}

// UnmarshalJSON implements [json.Unmarshaler]. It ignores invalid origins, so that a malformed
// origins field doesn't make the whole stamp unreadable.
func (s *Origins) UnmarshalJSON(b []byte) error {
	var all []Origin
	_ = json.Unmarshal(b, &all) // values of the wrong type are left zero, and originsOf skips them
	*s = originsOf(all)
	return nil
}
