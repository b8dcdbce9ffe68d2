package couch

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// result is a document write that a job may have made.
type result struct {
	write *documentWrite
	id    string
	doc   []byte
	// stored is set when CouchDB has taken the document.
	stored bool
}

// key returns what a repetition of the write has in common with it.
func (x result) key(req *exchange) string {
	name := x.id + "/" + req.class.Attachment
	if x.write != nil && x.write.Fresh {
		// The repetition gets another id.
		sum := sha256.Sum256(x.doc)
		name = string(sum[:])
	}
	return "document " + req.class.Database + "/" + name
}

// noteRequest tells [Options].Results how a whole request was answered. It is called before the worker has the answer.
func (h *Handler) noteRequest(w http.ResponseWriter, req *exchange) {
	code := leaseclient.Code(w.Header().Get(HeaderCode))
	if req.rowsNoted {
		return
	}
	if len(req.results) == 0 && code != "" {
		// The request was refused before its body was read.
		h.note(req, result{id: req.class.ID}, code)
	}
	for _, x := range req.results {
		x.stored = req.stored || x.write.Ref.LeaseID == "" // CouchDB's answer to an unfenced write is not read
		h.note(req, x, code)
	}
}

// noteRows tells [Options].Results how each document of a bulk was answered, in place of noteRequest.
func (h *Handler) noteRows(req *exchange, rows []*bulkRow) {
	for _, row := range rows {
		var code leaseclient.Code
		_, inWords := errors.AsType[*docwrite.WordError](row.err)
		_, relayed := errors.AsType[*docwrite.AnswerError](row.err)
		if row.err != nil && !inWords && !relayed {
			code = leaseclient.CodeOf(coded(row.err))
		}
		h.note(req, result{write: row.write, id: row.id, doc: row.doc, stored: row.mayBeStored()}, code)
	}
	req.rowsNoted = true
}

// note reports one write. code is that of the sidecar's refusal, and empty where CouchDB has answered.
func (h *Handler) note(req *exchange, x result, code leaseclient.Code) {
	switch {
	case h.opts.Results == nil:
	case code == "" && !x.stored:
	case code == "":
		h.opts.Results.WriteAccepted(func() string { return x.key(req) })
	case code.Info().Retryable:
		failed := fence.FailedWrite{Key: x.key(req), May: fence.MayOf(req.leases)}
		// Any job may write to a target whose lease comes with the write.
		if x.write != nil && !x.write.decision.OnWrite {
			failed.Identity = cmp.Or(x.write.Ref.Identity, x.write.decision.Identity)
		}
		h.opts.Results.WriteFailed(failed)
	}
}
