package fixedtarget

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
)

// savePending saves an acquire request in the state file before the request is sent, so that the
// sidecar can resume it after a crash. Pass nil to clear the saved request once its outcome is
// known.
func (t *Key) savePending(r *leaseclient.AcquireRequest) {
	if t.opts.State == nil {
		return
	}
	var p *state.Pending
	if r != nil {
		p = &state.Pending{RequestID: r.RequestID, Identity: r.Identity, ExecutionID: r.ExecutionID, JobID: r.JobID, TraceID: r.TraceID}
		if r.Metadata != nil {
			p.Listeners = t.worker.listeners
		}
	}
	if err := t.opts.State.SetPending(p); err != nil {
		t.log.Warn("cannot write the state file; if the sidecar crashes while acquiring the lease, "+
			"the key stays locked until that lease expires", zap.Error(err))
	}
}

// resumePending resumes the acquire request that the previous sidecar process left in the state
// file, provided that the request was for the same lock identity.
func (t *Key) resumePending() {
	if t.opts.State == nil {
		return
	}
	if p, r := t.opts.State.Pending(), t.opts.Lease.Request; p != nil && p.Identity == r.Identity {
		r.RequestID, r.ExecutionID, r.JobID, r.TraceID, r.Metadata = p.RequestID, p.ExecutionID, p.JobID, p.TraceID, metadataOf(p.Listeners)
		t.acquirer.Resume(r)
	}
}
