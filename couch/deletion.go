package couch

import (
	"errors"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// findDeleted reads the content that a deletion removes. A repeated deletion finds only the tombstone, so it reads the
// revision that the request names.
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

// findLoser finds the leaf that a deletion names, if that leaf is not the winner. Workers resolve a conflict by
// deleting its losers. Such a deletion needs the lock of the document, which is the lock of the winner.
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

// nothingToDelete returns CouchDB's error for the deletion of a document or attachment, if the document is missing or
// deleted. It returns nil for every other write. Such a deletion changes nothing, and has no content that names a target.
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

// protectMerges refuses the deletions of each document whose new content only the sidecar refuses. A worker resolves a
// conflict with such rows, and the deleted leaves would take the merged content with them.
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

// sidecarOnlyRefusal returns the error of a row that the sidecar refuses, although CouchDB might store it. CouchDB extends a
// losing leaf, too.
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
