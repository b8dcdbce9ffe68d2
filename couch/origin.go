package couch

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// originOf returns the origin (the stamp on the job's message) of the job that makes a write under
// "origin: ordered". If the job has no usable origin, it returns the zero value and logs a warning,
// once for each distinct reason.
func (h *Handler) originOf(req *exchange, x *documentWrite) fence.Origin {
	var o fence.JobOrigin
	if h.opts.Observe != nil {
		o = h.opts.Observe.OriginOf(x.Ref.Identity)
	} else {
		o = h.opts.Results.OriginOf(x.Ref, req.leaseID)
	}
	if o.Gap == "" {
		return o.Origin
	}
	if _, warned := h.originGaps.LoadOrStore(o.Gap, true); !warned {
		h.opts.Logger.Warn("cannot enforce \"origin: ordered\" for a write because its job has no usable origin stamp, "+
			"so the write could overwrite a newer result", zap.String("why", string(o.Gap)),
			zap.String("database", req.class.Database), zap.String("target_id", x.Ref.Identity.TargetID))
	}
	return fence.Origin{}
}

// markSupersededStored treats writes that were refused as superseded as if they had been stored.
// The document already holds a newer result, so nothing is lost, and a retry of the job would be
// refused too.
//
// A write under the lease of a stale attempt still counts as a failure. It may really have come
// from a later job, whose own origin isn't superseded.
func (h *Handler) markSupersededStored(req *exchange, all []writeResult) {
	for i, x := range all {
		superseded := x.write != nil && leaseclient.CodeOf(x.err) == leaseclient.CodeSuperseded
		if superseded && req.leases.AttemptStateOf(x.write.Ref.LeaseID) != fence.StaleAttempt {
			all[i].stored, all[i].err = true, nil
			h.opts.Results.WriteSuperseded(x.write.Ref, req.leaseID)
		}
	}
}
