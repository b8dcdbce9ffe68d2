package couch

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// originOf returns the origin of the job that makes a write under "origin: ordered". It warns once of each gap.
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
		h.opts.Logger.Warn("a job has no origin, so its write can replace a later result", zap.String("why", string(o.Gap)),
			zap.String("database", req.class.Database), zap.String("target_id", x.Ref.Identity.TargetID))
	}
	return fence.Origin{}
}

// markSupersededStored lets each superseded write count as stored: no result is lost, and another run would be refused, too.
//
// A write under the lease of a lost job stays a failure. A later job may have made it, whose own origin is not superseded.
func (h *Handler) markSupersededStored(req *exchange, all []writeResult) {
	for i, x := range all {
		superseded := x.write != nil && leaseclient.CodeOf(x.err) == leaseclient.CodeSuperseded
		if superseded && req.leases.AttemptStateOf(x.write.Ref.LeaseID) != fence.StaleAttempt {
			all[i].stored, all[i].err = true, nil
			h.opts.Results.WriteSuperseded(x.write.Ref, req.leaseID)
		}
	}
}
