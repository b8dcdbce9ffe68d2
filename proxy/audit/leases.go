package audit

import "github.com/starintel/fencerider/leaseclient"

// LeaseRecorder records audit events for the lease operations that the sidecar performs on its own,
// outside of lease API requests.
type LeaseRecorder struct {
	Log   *Log
	Owner leaseclient.Owner
}

// event returns an audit event with the sidecar as its principal.
func (s LeaseRecorder) event(t Type, l leaseclient.Lease, code leaseclient.Code) Event {
	e := Event{EventType: t, Code: code, PrincipalClass: ClassSystem}
	e.SetLease(l)
	e.PrincipalID, e.CredentialID, e.InstanceID = s.Owner.PrincipalID, s.Owner.CredentialID, s.Owner.InstanceID
	return e
}

// Renewal records the result of one of the sidecar's background lease renewals.
func (s LeaseRecorder) Renewal(a leaseclient.Attempt) {
	code := leaseclient.CodeRenewed
	if a.Err != nil {
		code = leaseclient.CodeOf(a.Err)
	}
	e := s.event(TypeRenew, a.Lease, code)
	e.RequestID, e.LatencyMS, e.DeadlineClass = a.RequestID, a.Took.Milliseconds(), DeadlineDefault
	e.PreviousState = leaseclient.StateActive
	if a.Err != nil {
		e.ResultingState = ""
	}
	s.Log.Record(e)
}

// Acquisition records the result of the sidecar's own request for a lease. a is nil if the request
// failed.
func (s LeaseRecorder) Acquisition(r leaseclient.AcquireRequest, a *leaseclient.Acquired, err error) {
	code := leaseclient.CodeOf(err)
	l := leaseclient.Lease{Identity: r.Identity, ExecutionID: r.ExecutionID, JobID: r.JobID, TraceID: r.TraceID}
	if a != nil {
		l, code = a.Lease, leaseclient.CodeAcquired
	}
	e := s.event(TypeAcquire, l, code)
	e.RequestID, e.RequestedTTL, e.DeadlineClass = r.RequestID, r.TTL.Milliseconds(), DeadlineDefault
	if a != nil {
		e.SetReplayed(a.Replayed)
	}
	s.Log.Record(e)
}

// Stopped records a worker's confirmation that it has stopped working under a lease. k is the
// lease's keeper, or nil if the sidecar doesn't know the lease.
func (s LeaseRecorder) Stopped(leaseID string, k *leaseclient.Keeper) {
	l := leaseclient.Lease{LeaseID: leaseID}
	if k != nil {
		l = k.Lease()
		l.State = ""
	}
	e := s.event(TypeAcknowledge, l, leaseclient.CodeAcknowledged)
	e.PrincipalClass = ClassLocal
	s.Log.Record(e)
}

// Release records the result of the sidecar's own request to release a lease.
func (s LeaseRecorder) Release(l leaseclient.Lease, c leaseclient.Call, r *leaseclient.Released, err error) {
	code := leaseclient.CodeReleased
	if err != nil {
		code = leaseclient.CodeOf(err)
	}
	e := s.event(TypeRelease, l, code)
	e.RequestID, e.DeadlineClass, e.PreviousState = c.RequestID, DeadlineDefault, leaseclient.StateActive
	if err == nil {
		e.ResultingState = leaseclient.StateReleased
		e.SetReplayed(r.Replayed)
	}
	s.Log.Record(e)
}

// Adoption records the result of adopting a lease that was attached to a message.
func (s LeaseRecorder) Adoption(l leaseclient.Lease, err error) {
	code := leaseclient.CodeAdopted
	if err != nil {
		code = leaseclient.CodeOf(err)
	}
	s.Log.Record(s.event(TypeAdopt, l, code))
}
