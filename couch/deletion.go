package couch

import (
	"errors"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// findDeleted sets x.deleted to the content of the document that x deletes. If the document is
// already deleted and the request has an Idempotency-Key, the request may be a retry. In that case,
// the content is read from the revision that the request specifies.
func (h *Handler) findDeleted(r *http.Request, req *exchange, x *documentWrite, id string) error {
	if !x.Winner.Deleted {
		x.deleted = x.Winner.Body
		return h.findLoser(r, req, x, id)
	}
	if !hasIdempotencyKey(r) || x.Rev == "" {
		return nil
	}
	d, err := h.upstream.FetchRevision(r.Context(), req.class.Database, id, req.policy.StampPath(), x.Revision(), credentials(r))
	if d != nil {
		x.deleted = d.Body
	}
	return err
}

// findLoser sets x.Loser if x specifies a losing leaf revision of a conflicted document. Workers
// resolve a conflict by deleting the losing revisions. Such a deletion needs the document's lock,
// which is determined by the winning revision.
func (h *Handler) findLoser(r *http.Request, req *exchange, x *documentWrite, id string) error {
	if d := x.Winner; x.Rev == "" || !d.Exists || d.Rev == x.Revision() {
		return nil
	}
	leaves, err := h.upstream.Leaves(r.Context(), req.class.Database, id, req.policy.StampPath(), credentials(r))
	if err != nil {
		return err
	}
	for _, leaf := range leaves {
		if leaf.Rev == x.Revision() && !leaf.Deleted {
			x.Loser = leaf
		}
	}
	return nil
}

// nothingToDelete returns the error that CouchDB would send if x deletes a document or attachment,
// but the document is missing or already deleted. It returns nil for any other write. Such a
// deletion changes nothing, and there is no content from which the policy could derive a key.
func (x *documentWrite) nothingToDelete(kind request.Kind) error {
	byMethod := kind == request.Delete || kind == request.DeleteAttachment
	switch {
	case x.Winner == nil, x.Winner.Exists && !x.Winner.Deleted:
	case byMethod && x.Winner.Exists:
		return &docwrite.CouchError{Status: http.StatusNotFound, Name: "not_found", Reason: "deleted"}
	case byMethod:
		return &docwrite.CouchError{Status: http.StatusNotFound, Name: "not_found", Reason: "missing"}
	case x.Deletes && x.Rev != "":
		return docwrite.ErrConflict
	}
	return nil
}

// protectMerges prevents data loss when a worker resolves a conflict with _bulk_docs, by writing
// merged content and deleting the other leaf revisions. If the sidecar refuses the merged content
// although CouchDB might have stored it, the deletions of that document are refused too. Otherwise
// the conflicting revisions would be deleted without the merge being saved.
func (h *Handler) protectMerges(r *http.Request, req *exchange, rows []*bulkRow) {
	deletions := make(map[string][]*documentWrite)
	for _, row := range fencedRows(rows) {
		if row.write.Deletes {
			deletions[row.id] = append(deletions[row.id], row.write)
		}
	}
	for _, row := range rows {
		others := deletions[row.id]
		if len(others) == 0 || row.write != nil && row.write.Deletes {
			continue
		}
		if refusal := h.sidecarOnlyRefusal(r, req, row, others[0].Winner); refusal != nil {
			for _, x := range others {
				x.Refusal = refusal
			}
			delete(deletions, row.id)
		}
	}
}

// sidecarOnlyRefusal returns the error for a row that the sidecar will refuse although CouchDB
// might have stored it, and nil for any other row. One example is an update of a losing leaf
// revision, which CouchDB allows and the sidecar doesn't.
func (h *Handler) sidecarOnlyRefusal(r *http.Request, req *exchange, row *bulkRow, winner *docwrite.Document) error {
	if row.err != nil || row.write == nil {
		return row.err
	}
	trial := *row.write
	trial.Winner = winner
	refusal := h.writer.CheckWinner(r.Context(), &trial.Write)
	if !errors.Is(refusal, docwrite.ErrConflict) {
		return refusal
	}
	if err := h.findLoser(r, req, &trial, row.id); err != nil || trial.Loser == nil {
		return err
	}
	return refusal
}
