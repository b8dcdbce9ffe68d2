package couch

import (
	"net/http"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// interpretResult interprets the result of a fenced write, whichever request has brought the write. It returns the error for the
// worker, or nil if the worker gets CouchDB's response.
func (h *Handler) interpretResult(x *documentWrite, res docwrite.Result) error {
	if res.Err != nil {
		return fence.Correlate(res.Err)
	}
	if res.Response.Status < http.StatusMultipleChoices {
		h.reportFirstStamp(x)
	}
	return fence.Correlate(guardRefusal(res.Response.Status, res.Response.Body))
}

// reportWrite counts a write once. A write that the gate has accepted counts as accepted, unless the guard or a stored stamp
// has refused it. x is nil for a row that needs no lease.
func (h *Handler) reportWrite(x *documentWrite, err error) {
	code := leaseclient.CodeOf(err)
	fencedOff := code == leaseclient.CodeLost || code == leaseclient.CodeLockMismatch
	if x.accepted() && !fencedOff {
		err = nil
	}
	h.reportResult(err)
}

// accepted reports whether there is a write, and the gate has accepted it.
func (x *documentWrite) accepted() bool { return x != nil && x.Accepted != nil }

// reportFirstStamp reports that an existing document has got its first stamp.
func (h *Handler) reportFirstStamp(x *documentWrite) {
	if x.FirstStamp {
		h.opts.Logger.Info("stamped a document that had no stamp", zap.String("adapter", "couch"),
			zap.String("target_id", x.Ref.Identity.TargetID), zap.String("lease_id", x.Ref.LeaseID),
			zap.Uint64("fencing_token", x.Ref.Token), zap.String("commit_id", x.Commit.ID), zap.String("rule", x.decision.Rule))
		h.opts.OnFirstStamp(x.Ref)
	}
}

// asWorkerResponse converts the response to the document write into the response to the worker's request. A DELETE, for
// example, is written as a tombstone with PUT, which gets other headers and another status.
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
