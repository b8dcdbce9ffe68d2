package jobs

import (
	"cmp"
	"errors"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// Write is what an adapter knows of a worker's document or message. The adapter states these facts, and this package decides
// which jobs may have made the write.
type Write struct {
	// Decision is the one under which the write was tried. The jobs in hand may have changed since.
	Decision policy.Decision
	// Lease is the lease that the write has used, and Leases are those that its worker may use.
	Lease  leaseclient.Ref
	Leases fence.Leases
	// SentLeaseID, Key and Document are those of [FailedWrite].
	SentLeaseID, Key, Document string
	// Creates is set for a message, and for a new document.
	Creates bool
}

// JobKey returns the target of the job that has made the write, or the zero value if that may be any job.
func (w Write) JobKey() leaseclient.Identity {
	if w.Decision.MayBeFromAnyJob() {
		return leaseclient.Identity{}
	}
	return cmp.Or(w.Lease.Identity, w.Decision.Identity)
}

// Failed describes the failure of the write.
//
// Beside a job without a lease, any job may write for the target of another. The sidecar's own refusal of such a write must not
// miss its job, so it is charged to all. A server's failure is charged to the job of the target alone, since the worker would
// have that failure without a sidecar, too.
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
	// A lease that comes with the write may be another job's, unless it is a lost one.
	if !ofAnyJob || fault == LeaseRefused {
		f.LeaseID = w.Lease.LeaseID
	}
	f.MayBeUnleased = w.Decision.Verdict == policy.AtWorker && w.SentLeaseID == ""
	return f
}

// Refused is [Write.Failed] for an error that the worker gets.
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
		f.Cause += "; either a job has forgotten that header, or a thread or a tool has outlived a lost run"
	}
	return f
}

// carriesLeaseID reports whether a write names a lease. An alert then blames only a job that the write [FailedWrite.isFor].
func (w FailedWrite) carriesLeaseID() bool { return w.Borrows || w.SentLeaseID != "" }

// isFor reports whether a write has the target or the lease of a job.
func (w FailedWrite) isFor(job leaseclient.Ref) bool {
	return w.TargetID == job.Identity.TargetID || w.SentLeaseID == job.LeaseID
}
