package api

import "github.com/starintel/fencerider/leaseclient"

// Lease is the representation of a lease in API responses. It omits the owner's credential and
// metadata.
type Lease struct {
	Identity leaseclient.Identity `json:"lock_identity"`
	// LockKey is the name of the lock's record in the lease store. Only responses to the lease's
	// holder include it. The holder sends it along with a job, because the receiver needs it to
	// adopt the lease (work under it).
	LockKey     string                `json:"lock_key,omitempty"`
	LeaseID     string                `json:"lease_id,omitempty"`
	Token       uint64                `json:"fencing_token"`
	AcquiredAt  leaseclient.StoreTime `json:"acquired_at"`
	RenewedAt   leaseclient.StoreTime `json:"renewed_at"`
	ExpiresAt   leaseclient.StoreTime `json:"expires_at"`
	TTLMillis   int64                 `json:"ttl_ms"`
	InstanceID  string                `json:"service_instance_id,omitempty"`
	ExecutionID string                `json:"execution_id,omitempty"`
	JobID       string                `json:"job_id,omitempty"`
	TraceID     string                `json:"trace_id,omitempty"`
	State       leaseclient.State     `json:"state"`
}

// ViewOf returns the API representation of a lease as its owner sees it, without the lock key.
func ViewOf(l leaseclient.Lease) Lease {
	return Lease{
		Identity: l.Identity, LeaseID: l.LeaseID, Token: l.Token, AcquiredAt: l.AcquiredAt, RenewedAt: l.RenewedAt, ExpiresAt: l.ExpiresAt,
		TTLMillis: l.TTLMillis, InstanceID: l.InstanceID, ExecutionID: l.ExecutionID, JobID: l.JobID, TraceID: l.TraceID, State: l.State,
	}
}

// envelopeOf returns the API representation of a lease for its holder. It includes the lock key, so
// the holder can pass it to another process to adopt.
func envelopeOf(l leaseclient.Lease) Lease {
	v := ViewOf(l)
	v.LockKey = l.LockKey
	return v
}

// auditLease copies a lease's details into the request's audit event. If the lease belongs to
// another principal, the trace, execution and job IDs are omitted. So is the lease ID, unless the
// caller supplied it or is allowed to force-release leases.
func (e *exchange) auditLease(l leaseclient.Lease) {
	requestedID := e.event.LeaseID
	e.event.SetLease(l)
	if e.principal.Owner.PrincipalID == l.PrincipalID {
		return
	}
	e.event.TraceID, e.event.ExecutionID, e.event.JobID = "", "", ""
	if !e.principal.HasCapability(capForceRelease) {
		e.event.LeaseID = requestedID
	}
}

// viewFor returns the fields of a lease that p is allowed to see. The lease's owner sees all of
// them, as does the local worker if the sidecar holds the lease (held). Other callers don't see the
// instance, execution, job or trace ID. They see the lease ID only if they are allowed to
// force-release or revoke leases, since those operations require it.
func viewFor(p *Principal, l leaseclient.Lease, held bool) Lease {
	v := ViewOf(l)
	if held || p.Owner.PrincipalID == l.PrincipalID {
		return v
	}
	v.InstanceID, v.ExecutionID, v.JobID, v.TraceID = "", "", "", ""
	if !p.HasCapability(capForceRelease) {
		v.LeaseID = ""
	}
	return v
}
