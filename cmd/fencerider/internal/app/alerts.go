package app

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/audit"
)

const (
	// alertQuarantined is the alert raised when an accepted write can't be delivered and is moved
	// to quarantine.
	alertQuarantined = "quarantined"
	// alertForgottenWrite is the alert raised when the lease store loses its record of an accepted
	// write. The write may or may not have reached CouchDB or RabbitMQ.
	alertForgottenWrite = "forgotten_write"
)

// fenceEvents returns callbacks that report the gate's background work in the metrics and the log.
func fenceEvents(log *zap.Logger, metrics *proxy.Metrics) fence.Events {
	var failures failureDeduper
	e := metrics.FenceEvents(func(what string, err error) {
		log.Log(failures.level(what+": "+err.Error()), "background work failed and will be retried", zap.String("what", what), zap.Error(err))
	})
	counted := e.Settled
	e.Settled = func(x leaseclient.Entry, mode leaseclient.ClaimMode, o leaseclient.Outcome) {
		counted(x, mode, o)
		if o == leaseclient.OutcomeQuarantined {
			metrics.Alert(alertQuarantined)
			log.Error("an accepted write cannot be delivered and is quarantined; run `fencerider quarantine list` to inspect it",
				zap.String("alert", alertQuarantined),
				zap.String("commit_id", x.ID), zap.String("kind", string(x.Kind)), zap.String("target_id", x.Identity.TargetID))
		}
	}
	e.Forgotten = func(cm leaseclient.Commit, ref leaseclient.Ref) {
		metrics.Alert(alertForgottenWrite)
		log.Error("the lease store lost an accepted write whose lease is no longer held; "+
			"check whether the write reached CouchDB or RabbitMQ",
			zap.String("alert", alertForgottenWrite), zap.String("commit_id", cm.ID), zap.String("kind", string(cm.Kind)),
			zap.String("target_id", ref.Identity.TargetID), zap.String("lease_id", ref.LeaseID))
	}
	return e
}

// storeAlert counts and logs an alert from the lease store. If the store lost data but recovered
// automatically, storeAlert also records that in the audit log.
func (s *sidecar) storeAlert(a valkeystore.Alert) {
	s.metrics.Alert(string(a.Kind))
	message := "the lease store reported a problem that needs operator action; see the alert and error fields"
	if a.Kind == valkeystore.AlertHealed {
		message = "the lease store lost data and recovered automatically"
		s.opts.Audit.Record(audit.AutoRecovered(a.Identity, a.Err.Error()))
	}
	s.Log.Error(message, zap.String("alert", string(a.Kind)), zap.String("doing", a.Op),
		zap.String("tenant_id", a.Identity.TenantID), zap.String("program_id", a.Identity.ProgramID),
		zap.String("target_id", a.Identity.TargetID), zap.Error(a.Err))
}
