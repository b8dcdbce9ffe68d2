package couch

import (
	"net/http"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A document may record that a message was sent, so a document write must not overtake an earlier
// message. The write therefore waits for messages that were published under the same lease without
// publisher confirms.
//
// If the sidecar already holds the write's lease, it chooses the lease first and then waits.
// Otherwise the write could end up under a newer lease. If the sidecar has to acquire the lease
// from its lease pool, it waits first, because the message may itself be waiting for the pool to
// release that lease.

// findLeaseAfterMessages calls [Handler.findLease], and also waits for earlier messages that were
// published under the write's lease without publisher confirms.
func (h *Handler) findLeaseAfterMessages(r *http.Request, req *exchange, x *documentWrite) error {
	if fence.Acquires(req.leases, h.opts.Pool, x.decision, leaseIDFrom(r)) {
		if err := h.awaitMessages(r, req, leaseclient.Ref{Identity: x.decision.Identity}); err != nil {
			return err
		}
		return h.findLease(r, req, x)
	}
	err := h.findLease(r, req, x)
	if v := x.decision.Verdict; err != nil || v == policy.Off || v == policy.Pass {
		return err
	}
	return h.awaitMessages(r, req, x.Ref)
}

// awaitMessages waits for the messages that were published earlier under the given leases without
// publisher confirms. The wait doesn't count toward the write timeout, so after a noticeable wait,
// r is updated in place with a fresh timeout.
func (h *Handler) awaitMessages(r *http.Request, req *exchange, leases ...leaseclient.Ref) error {
	if req.observer != nil || len(leases) == 0 {
		return nil
	}
	waited, err := h.opts.AwaitMessages(req.base, leases)
	if err != nil {
		return &leaseclient.Error{
			Code: leaseclient.CodeDeadlineExceeded, Op: "write", RetryAfter: time.Second, Err: err,
			Detail: "nothing was written: this write had to wait for a message that was published earlier under the same lease " +
				"without publisher confirms, and that message was not sent",
		}
	}
	if waited {
		ctx, cancel := h.withWriteTimeout(req.base, h.opts.Timeout)
		req.cleanups = append(req.cleanups, cancel)
		*r = *r.WithContext(ctx)
	}
	return nil
}

// leasesOfRows returns the distinct leases that the rows need. For a lease that hasn't been
// acquired yet, only the Identity field is set.
func leasesOfRows(rows []*bulkRow) []leaseclient.Ref {
	var leases []leaseclient.Ref
	seen := make(map[leaseclient.Ref]bool)
	for _, row := range fencedRows(rows) {
		ref := row.write.Ref
		if ref.LeaseID == "" {
			ref.Identity = row.write.decision.Identity
		}
		if v := row.write.decision.Verdict; v != policy.Off && v != policy.Pass && !seen[ref] {
			leases, seen[ref] = append(leases, ref), true
		}
	}
	return leases
}
