package couch

import (
	"bytes"
	"io"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// maxCachedRead bounds a document that is read on its way to the worker.
const maxCachedRead = 64 << 10

// cacheRead caches the revision and the stamp of a document that a worker reads. When the worker writes the document
// back, the sidecar need not read it first. Only the winner is cached, or the fact that the document has never been
// written.
func (h *Handler) cacheRead(res *http.Response, req *exchange) {
	c := req.class
	switch {
	case req.method != http.MethodGet || c.Kind != request.Read || c.ID == "" || c.Attachment != "" || len(req.target.Query) > 0:
		return
	case res.StatusCode != http.StatusOK && res.StatusCode != http.StatusNotFound:
		return
	case res.ContentLength <= 0 || res.ContentLength > maxCachedRead || res.Header.Get("Content-Encoding") != "":
		return
	case !strings.HasPrefix(res.Header.Get("Content-Type"), "application/json") || req.policy.FullyUnfenced(c.Database):
		return
	}
	body := make([]byte, res.ContentLength)
	n, err := io.ReadFull(res.Body, body)
	body = body[:n]
	rest := res.Body
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(body), errorReader{err}), rest}
	if err != nil {
		return
	}
	stampPath := req.policy.StampPath()
	if res.StatusCode == http.StatusNotFound {
		if _, reason := (&docwrite.ResponseError{Body: body}).NameAndReason(); reason == "missing" {
			h.cache.RecordRead(c.Database, c.ID, stampPath, credentials(res.Request), docwrite.Document{})
		}
	} else if d, err := docwrite.ReadDocument(body, stampPath); err == nil && !d.Deleted {
		h.cache.RecordRead(c.Database, c.ID, stampPath, credentials(res.Request), *d)
	}
}

// errorReader returns the error with which a body has ended, or io.EOF.
type errorReader struct{ err error }

// Read implements [io.Reader].
func (f errorReader) Read([]byte) (int, error) {
	if f.err == nil {
		return 0, io.EOF
	}
	return 0, f.err
}
