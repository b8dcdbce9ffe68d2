package fence

import (
	"encoding/json"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// MaxOrigins bounds the locks that one document remembers.
const MaxOrigins = 16

// Origin is the stamp under which the message of a job was first published. The zero value means none.
type Origin struct {
	LockKey     string `json:"lock_key,omitempty"`
	Token       uint64 `json:"fencing_token,omitempty"`
	LeaseID     string `json:"lease_id,omitempty"`
	ExecutionID string `json:"execution_id,omitempty"`
	TraceID     string `json:"trace_id,omitempty"`
	// ViaLock and ViaToken are the stamp of the last worker that has passed the message on under another id.
	ViaLock  string `json:"via_lock_key,omitempty"`
	ViaToken uint64 `json:"via_fencing_token,omitempty"`
}

func (o Origin) via() Origin { return Origin{LockKey: o.ViaLock, Token: o.ViaToken}.sanitized() }

// sanitized returns the origin, or none if its lock key or its token is invalid. Invalid ids are left out.
func (o Origin) sanitized() Origin {
	if _, err := leaseclient.ParseLockKey(o.LockKey); err != nil || o.Token == 0 || o.Token > leaseclient.MaxToken {
		return Origin{}
	}
	o.LeaseID, o.ExecutionID, o.TraceID = validID(o.LeaseID), validID(o.ExecutionID), validID(o.TraceID)
	return o
}

// validID returns an id, or "" if no sidecar writes such an id.
func validID(id string) string {
	if leaseclient.ValidateIdentifier("id", id) != nil {
		return ""
	}
	return id
}

// Origins has the latest origin of each lock whose results a document has stored, the last stored one first. Only that one has
// more than a lock key and a token. The value is comparable, and always has the same encoding. The zero value is empty.
type Origins struct{ encoded string }

// originsOf encodes the first valid origin of each lock, up to [MaxOrigins].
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

// All returns the origins.
func (s Origins) All() (all []Origin) {
	if s.encoded != "" {
		_ = json.Unmarshal([]byte(s.encoded), &all) // originsOf has encoded them
	}
	return all
}

// Supersedes reports whether the list has a higher token of an origin's lock, or of the lock that it has come by. The
// second lock does not apply to a later result of the last stored sender, since results can be passed on out of order.
func (s Origins) Supersedes(o Origin) bool {
	all := s.All()
	hasLater := func(o Origin) bool {
		return slices.ContainsFunc(all, func(stored Origin) bool { return stored.LockKey == o.LockKey && stored.Token > o.Token })
	}
	followsLast := len(all) > 0 && all[0].LockKey == o.LockKey && all[0].Token < o.Token
	return hasLater(o) || !followsLast && hasLater(o.via())
}

// SupersededError returns the refusal of a write under a lease, whose origin the document supersedes.
func SupersededError(ref leaseclient.Ref) error {
	return withRef(&leaseclient.Error{
		Code: leaseclient.CodeSuperseded, Op: "check winner",
		Detail: "the document has the result of a later lease than this job's message; go on with the job, and acknowledge it",
	}, ref)
}

// With returns the list after a write with an origin that it does not supersede. A write without an origin keeps the list.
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

// UnmarshalJSON implements [json.Unmarshaler]. It skips whatever is no origin, so that such a field does not make a whole stamp
// unreadable.
func (s *Origins) UnmarshalJSON(b []byte) error {
	var all []Origin
	_ = json.Unmarshal(b, &all) // a value of another type stays zero
	*s = originsOf(all)
	return nil
}
