package fixedtarget

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
)

// savePending writes an acquisition into the state file before it is sent. With nil it notes that the outcome is known.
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
		t.log.Warn("cannot write the state file: a crash during this acquisition would leave its lease to expire", zap.Error(err))
	}
}

// resumePending reuses the pending request of the previous process, if that was for the same identity.
func (t *Key) resumePending() {
	if t.opts.State == nil {
		return
	}
	if p, r := t.opts.State.Pending(), t.opts.Lease.Request; p != nil && p.Identity == r.Identity {
		r.RequestID, r.ExecutionID, r.JobID, r.TraceID, r.Metadata = p.RequestID, p.ExecutionID, p.JobID, p.TraceID, metadataOf(p.Listeners)
		t.acquirer.Resume(r)
	}
}
