package jobs

import (
	"cmp"
	"errors"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// Write describes a worker's document write or publish, as seen by the CouchDB or RabbitMQ adapter.
// The adapter supplies these facts, and this package uses them to decide which jobs may have made
// the write.
type Write struct {
	// Decision is the policy decision under which the write was attempted. The jobs at the worker
	// may have changed since then.
	Decision policy.Decision
	// Lease is the lease that the write used. Leases are the leases that its worker is allowed to
	// use.
	Lease  leaseclient.Ref
	Leases fence.Leases
	// SentLeaseID, Key and Document have the same meaning as in [FailedWrite].
	SentLeaseID, Key, Document string
	// Creates is set if the write publishes a message or creates a new document.
	Creates bool
}

// JobKey returns the key of the job that made the write, or the zero value if any job could have
// made it.
func (w Write) JobKey() leaseclient.Identity {
	if w.Decision.MayBeFromAnyJob() {
		return leaseclient.Identity{}
	}
	return cmp.Or(w.Lease.Identity, w.Decision.Identity)
}

// Failed returns a [FailedWrite] that describes the failure of w.
//
// While the worker has a job without a lease, any job may write to another job's key. If the
// sidecar itself refuses such a write, the failure is attributed to all jobs, so that the right one
// can't be missed. If a server fails, the failure is attributed only to the job with that key,
// because the worker would have seen the same failure without a sidecar.
func (w Write) Failed(fault Fault, cause string) FailedWrite {
	key := cmp.Or(w.Lease.Identity, w.Decision.Identity)
	f := FailedWrite{
		Fault: fault, Cause: cause, Key: w.Key, Document: w.Document, SentLeaseID: w.SentLeaseID,
		TargetID: key.TargetID, Lock: key, MayUse: fence.RestrictionOf(w.Leases), Borrows: w.Decision.Borrows(),
	}
	ofAnyJob := w.Decision.OnWrite
	if fault.AtServer() {
		ofAnyJob = w.Decision.MayBeFromAnyJob()
	}
	if !ofAnyJob {
		f.Identity = key
	}
	// If any job could have made the write, the lease that the write used may belong to a different
	// job. So don't use that lease to identify the writer, unless the write failed because the
	// lease was lost.
	if !ofAnyJob || fault == LeaseRefused {
		f.LeaseID = w.Lease.LeaseID
	}
	f.MayBeUnleased = w.Decision.Verdict == policy.AtWorker && w.SentLeaseID == ""
	return f
}

// Refused is like [Write.Failed], for a write that the sidecar refused by returning err to the
// worker. It also fills in the error code and the policy advice.
func (w Write) Refused(p *policy.Policy, fault Fault, err error) FailedWrite {
	e := leaseclient.AsError(err)
	f := w.Failed(fault, string(e.Code)+": "+e.Public())
	f.Code = e.Code
	f.lacksLeaseID = errors.Is(err, fence.ErrMissingLeaseID)
	if !f.lacksLeaseID {
		f.Hint = fence.Hint(w.Leases, p, w.Decision, err, w.SentLeaseID, w.Creates)
		return f
	}
	f.Hint = fence.HintForMissingLeaseID(w.Leases, p, w.Decision, w.Creates)
	if !errors.Is(err, fence.ErrJobHasNoLease) {
		f.Cause += "; either a job omitted the lease ID header, or a thread or subprocess of a stale attempt is still running"
	}
	return f
}

// carriesLeaseID reports whether the write identifies its lease, either in a header or in its
// content. An alert about such a write lists only jobs for which [FailedWrite.isFor] is true.
func (w FailedWrite) carriesLeaseID() bool { return w.Borrows || w.SentLeaseID != "" }

// isFor reports whether the write has the same key or the same lease ID as the given job's lease.
func (w FailedWrite) isFor(job leaseclient.Ref) bool {
	return w.TargetID == job.Identity.TargetID || w.SentLeaseID == job.LeaseID
}
