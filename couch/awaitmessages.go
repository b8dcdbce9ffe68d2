package couch

import (
	"net/http"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A document may say that a message was sent. So it must not overtake a message of its lease that has no confirm.
//
// A lease that the sidecar holds is chosen before the wait, so the document cannot get a later lease by waiting. A lease from
// the pool is acquired after the wait, since the message may need the pool to release it.

// findLeaseAfterMessages is [Handler.findLease] with the wait for the messages of the write's lease.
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

// awaitMessages waits for the earlier messages of some leases that have no confirm. The wait does not count for the request's
// time limit, so the request gets a new context after it.
func (h *Handler) awaitMessages(r *http.Request, req *exchange, leases ...leaseclient.Ref) error {
	if req.observer != nil || len(leases) == 0 {
		return nil
	}
	waited, err := h.opts.AwaitMessages(req.base, leases)
	if err != nil {
		return &leaseclient.Error{
			Code: leaseclient.CodeDeadlineExceeded, Op: "write", RetryAfter: time.Second, Err: err,
			Detail: "the write has waited for an earlier message without a confirm, which was not sent; nothing was written",
		}
	}
	if waited {
		ctx, cancel := h.withWriteTimeout(req.base, h.opts.Timeout)
		req.cleanups = append(req.cleanups, cancel)
		*r = *r.WithContext(ctx)
	}
	return nil
}

// leasesOfRows returns the distinct leases of rows. A lease that is still to be acquired has only its identity.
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
