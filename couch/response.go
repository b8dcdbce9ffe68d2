package couch

import (
	"net/http"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// firstStamp reports that an existing document has got its first stamp.
func (h *Handler) firstStamp(x *documentWrite) {
	if x.First {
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
