package api

import "github.com/starintel/fencerider/leaseclient"

// Lease is a lease as callers see it: without the owner's credential and metadata.
type Lease struct {
	Identity leaseclient.Identity `json:"lock_identity"`
	// LockKey is shown only to the lease's holder, in responses that serve as a
	// job's envelope, because adopt needs it.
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

// ViewOf shows a lease to its owner.
func ViewOf(l leaseclient.Lease) Lease {
	return Lease{
		Identity: l.Identity, LeaseID: l.LeaseID, Token: l.Token, AcquiredAt: l.AcquiredAt, RenewedAt: l.RenewedAt, ExpiresAt: l.ExpiresAt,
		TTLMillis: l.TTLMillis, InstanceID: l.InstanceID, ExecutionID: l.ExecutionID, JobID: l.JobID, TraceID: l.TraceID, State: l.State,
	}
}

// envelopeOf shows a lease to its holder, with all that a job's envelope needs.
func envelopeOf(l leaseclient.Lease) Lease {
	v := ViewOf(l)
	v.LockKey = l.LockKey
	return v
}

// auditLease copies a lease into the audit event. For another owner's lease it omits
// the ids of the owner's work, and keeps the lease id only for callers who may take
// the lease away.
func (e *exchange) auditLease(l leaseclient.Lease) {
	named := e.event.LeaseID
	e.event.SetLease(l)
	if e.principal.Owner.PrincipalID == l.PrincipalID {
		return
	}
	e.event.TraceID, e.event.ExecutionID, e.event.JobID = "", "", ""
	if !e.principal.HasCapability(capForceRelease) {
		e.event.LeaseID = named
	}
}

// viewFor shows a lease to a principal. Its owner sees everything. Others do not
// see the ids of the owner's work. They see the lease id only if they may take the
// lease away, because they must name it to do so.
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
