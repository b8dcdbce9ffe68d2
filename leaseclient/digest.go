package leaseclient

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"time"
)

// digestOf returns the SHA-256 of op and the JSON encoding of v, in hex. The result is
// deterministic because the fields are encoded in a fixed order. Including op ensures that
// different operations with the same inputs have different digests.
func digestOf(op string, v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		// This shouldn't happen: requests are validated before they are hashed, and a valid request
		// can always be encoded.
		panic(fmt.Sprintf("digest of %s request: %v", op, err))
	}
	h := sha256.New()
	h.Write([]byte(op + "\n"))
	h.Write(b)
	return hex.EncodeToString(h.Sum(nil))
}

// Digest returns a hash of the inputs that affect the acquisition, which the lease store uses to
// detect a request ID that is reused with different inputs. The deadline is excluded, because a
// retry of the same request has a new deadline.
func (r AcquireRequest) Digest(ttl, maxLifetime time.Duration) string {
	meta, err := EncodeMetadata(r.Metadata)
	if err != nil {
		panic(fmt.Sprintf("digest of unvalidated acquire request: %v", err))
	}
	return digestOf("acquire", []string{
		r.Identity.Canonical(), r.Owner.PrincipalID, r.Owner.ClientID, r.Owner.CredentialID, r.Owner.InstanceID,
		fmt.Sprint(ttl.Milliseconds()), fmt.Sprint(maxLifetime.Milliseconds()),
		r.ExecutionID, r.JobID, r.TraceID, meta,
	})
}

// Digest returns a hash of the inputs that affect the renewal, which the lease store uses to detect
// a request ID that is reused with different inputs.
func (r RenewRequest) Digest() string {
	return digestOf("renew", []string{r.Identity.Canonical(), r.LeaseID, r.PrincipalID, r.InstanceID, fmt.Sprint(r.Token)})
}

// Digest returns a hash of the inputs that affect the release, which the lease store uses to detect
// a request ID that is reused with different inputs.
func (r ReleaseRequest) Digest() string {
	return digestOf("release", []string{r.Identity.Canonical(), r.LeaseID, r.PrincipalID, r.InstanceID, fmt.Sprint(r.Token)})
}

// Digest returns a hash of the inputs that affect the operation or its audit event. The lease store
// uses the hash to detect a request ID that is reused with different inputs.
func (r InvalidateRequest) Digest() string {
	return digestOf("invalidate", []string{
		string(r.To), r.Identity.Canonical(), r.LeaseID, fmt.Sprint(r.Token),
		r.Admin.PrincipalID, r.Reason, r.Incident,
	})
}
