package couch

import (
	"net/http"
	"strings"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// leaseIDFrom returns the lease ID in the request's Fencerider-Lease header, or "" if there is
// none.
func leaseIDFrom(r *http.Request) string {
	return strings.TrimSpace(r.Header.Get(fence.HTTPHeaderLease))
}

// checkLeaseID records a fenced write that carries no lease ID, and refuses the write if its rule
// has "unnamed: deny". In observe mode, the write is recorded but not refused. d and unresolved are
// the decision and the error that the policy returned for the write.
func (h *Handler) checkLeaseID(r *http.Request, req *exchange, database string, d policy.Decision, unresolved error) (refusal error) {
	if req.observer == nil {
		refusal = fence.RequireLeaseID(req.leases, d, leaseIDFrom(r), fence.HTTPHeaderLease)
	}
	if fence.LacksLeaseID(d, unresolved, leaseIDFrom(r)) {
		h.opts.LeaseIDMonitor.RecordMissingID(fence.MissingIDSource{Adapter: fence.AdapterCouch, Place: database}, d.Identity, refusal != nil)
	}
	return refusal
}

// warnOfWrongHeader logs a warning if a request lacks the Fencerider-Lease header but has one of
// the lease headers that are meant for AMQP messages.
func (h *Handler) warnOfWrongHeader(r *http.Request) {
	for header := range r.Header {
		forMessages := strings.EqualFold(header, fence.HeaderLease) || strings.EqualFold(header, jobs.HeaderJobLease)
		if forMessages && leaseIDFrom(r) == "" {
			h.wrongHeader.Do(func() {
				h.opts.Logger.Warn("ignoring a lease ID that a CouchDB request sent in a header meant for messages; "+
					"use the Fencerider-Lease header", zap.String("header", header))
			})
		}
	}
}
