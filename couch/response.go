package couch

import (
	"net/http"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// interpretResult processes the result of a fenced write, for both single and bulk requests. It
// returns the error to send to the worker, or nil if the worker should receive CouchDB's response.
func (h *Handler) interpretResult(x *documentWrite, res docwrite.Result) error {
	if res.Err != nil {
		return fence.Correlate(res.Err)
	}
	if res.Response.Status < http.StatusMultipleChoices {
		h.reportFirstStamp(x)
	}
	return fence.Correlate(guardRefusal(res.Response.Status, res.Response.Body))
}

// reportWrite records the result of one write in the metrics and the audit log. A write that passed
// the lease check counts as accepted, even if it failed afterward. The exception is a later refusal
// with lease_lost or lock_mismatch, which comes from the stored document's stamp or from the guard
// (our CouchDB validation function). x is nil for a row that needs no lease.
func (h *Handler) reportWrite(x *documentWrite, err error) {
	code := leaseclient.CodeOf(err)
	fencedOff := code == leaseclient.CodeLost || code == leaseclient.CodeLockMismatch
	if x.accepted() && !fencedOff {
		err = nil
	}
	h.reportResult(err)
}

// accepted reports whether the gate accepted the write. It returns false if x is nil.
func (x *documentWrite) accepted() bool { return x != nil && x.Accepted != nil }

// reportFirstStamp logs a write and calls [Options].OnFirstStamp if the write stamped an existing
// document that had no stamp.
func (h *Handler) reportFirstStamp(x *documentWrite) {
	if x.FirstStamp {
		h.opts.Logger.Info("added the first lease stamp to an existing document", zap.String("adapter", "couch"),
			zap.String("target_id", x.Ref.Identity.TargetID), zap.String("lease_id", x.Ref.LeaseID),
			zap.Uint64("fencing_token", x.Ref.Token), zap.String("commit_id", x.Commit.ID), zap.String("rule", x.decision.Rule))
		h.opts.OnFirstStamp(x.Ref)
	}
}

// asWorkerResponse adjusts the status and headers of res to match what CouchDB would have returned
// for the worker's original request. For example, the sidecar sends a DELETE as a PUT of a
// tombstone, so CouchDB's 201 has to become 200.
func (req *exchange) asWorkerResponse(res *docwrite.Response) {
	class := req.class.Kind
	if class == request.Delete || class == request.DeleteAttachment {
		res.Header.Del("Location")
		if res.Status == http.StatusCreated {
			res.Status = http.StatusOK
		}
	}
	if class == request.Create || class == request.PutAttachment || class == request.Copy {
		if res.Status == http.StatusOK {
			res.Status = http.StatusCreated
		}
	}
	if class == request.Create || class == request.PutAttachment || class == request.DeleteAttachment {
		res.Header.Del("Etag")
	}
	if loc := res.Header.Get("Location"); class == request.PutAttachment && loc != "" {
		res.Header.Set("Location", loc+"/"+request.Encode(req.class.Attachment))
	}
}
