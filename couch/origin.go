package couch

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// originOf returns the origin of the job that makes the write x. The origin is the lock and fencing
// token under which the job's message was published, and "origin: ordered" uses it to refuse
// outdated results. If the job has no usable origin, originOf returns the zero value. It logs one
// warning for each distinct reason.
func (h *Handler) originOf(req *exchange, x *documentWrite) fence.Origin {
	var o fence.JobOrigin
	if h.opts.Observe != nil {
		o = h.opts.Observe.OriginOf(x.Ref.Identity)
	} else {
		o = h.opts.Results.OriginOf(x.Ref, req.leaseID)
	}
	if o.MissingReason == "" {
		return o.Origin
	}
	if _, warned := h.originGaps.LoadOrStore(o.MissingReason, true); !warned {
		h.opts.Logger.Warn("cannot enforce \"origin: ordered\" for a write because its job has no usable origin stamp, "+
			"so the write could overwrite a newer result", zap.String("why", string(o.MissingReason)),
			zap.String("database", req.class.Database), zap.String("target_id", x.Ref.Identity.TargetID))
	}
	return fence.Origin{}
}

// markSupersededStored counts a write as stored if it was refused as superseded, which means that
// the document already holds a newer result. Nothing is lost in that case, and a retry of the job
// would be refused too.
//
// The exception is a write attributed to a stale attempt (a job that has lost its lease), which
// still counts as a failure. That write may really have come from a later job, whose result isn't
// outdated.
func (h *Handler) markSupersededStored(req *exchange, all []writeResult) {
	for i, x := range all {
		superseded := x.write != nil && leaseclient.CodeOf(x.err) == leaseclient.CodeSuperseded
		if superseded && req.leases.AttemptStateOf(x.write.Ref.LeaseID) != fence.StaleAttempt {
			all[i].stored, all[i].err = true, nil
			h.opts.Results.WriteSuperseded(x.write.Ref, req.leaseID)
		}
	}
}
