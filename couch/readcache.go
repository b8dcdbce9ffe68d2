package couch

import (
	"bytes"
	"io"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
)

// maxCachedRead is the size of the largest response that [Handler.cacheRead] buffers and parses, in
// bytes.
const maxCachedRead = 64 << 10

// cacheRead caches the revision and stamp of a document that a worker is reading. If the worker
// then updates the document, the sidecar doesn't have to fetch it first. Only two results are
// cached: the winning revision, and the fact that a document has never existed.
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

// errorReader is a reader that always returns err, or io.EOF if err is nil. It reproduces the end
// of a body that was already buffered.
type errorReader struct{ err error }

// Read implements [io.Reader].
func (f errorReader) Read([]byte) (int, error) {
	if f.err == nil {
		return 0, io.EOF
	}
	return 0, f.err
}
