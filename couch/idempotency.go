package couch

import (
	"crypto/sha256"
	"encoding/hex"
	"io"
	"net/http"
	"sync"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/unicode15"
)

// hasIdempotencyKey reports whether a request has an Idempotency-Key header, which means that it
// may be a retry of an earlier request.
func hasIdempotencyKey(r *http.Request) bool { return r.Header.Get("Idempotency-Key") != "" }

// commitID returns the commit ID for a write. If the worker sent an Idempotency-Key, the ID is
// derived from it, so that a retried request has the same ID. Otherwise the ID is random.
func commitID(r *http.Request, lockKey, part string) string {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return leaseclient.NewID("commit")
	}
	sum := sha256.Sum256([]byte(lockKey + "\x00" + key + "\x00" + part))
	return "commit_" + hex.EncodeToString(sum[:16])
}

// idempotentDocumentID generates an ID for a document that the worker sent without an _id. If the
// request has an Idempotency-Key, the ID is derived from it, so that a retry doesn't create a
// second document. part distinguishes the documents within one request.
func idempotentDocumentID(r *http.Request, database, part string) string {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return newDocumentID()
	}
	sum := sha256.Sum256([]byte(database + "\x00" + key + "\x00" + part))
	return hex.EncodeToString(sum[:16])
}

// digest returns the function for [docwrite.Write].Digest, which detects an Idempotency-Key that is
// reused for a different request. The digest covers only what the worker sent, and excludes data
// that the sidecar read from CouchDB.
func (x *documentWrite) digest() func() (string, error) {
	h := sha256.New()
	h.Write([]byte(unicode15.Sprintf("%q ", x.Rev)))
	h.Write(x.digestInput)
	if x.digestInput == nil {
		h.Write(x.Doc)
	}
	sum := hex.EncodeToString(h.Sum(nil)[:16])
	return func() (string, error) { return sum, nil }
}

// digest extends a document's digest function to cover the content of the streamed attachments. The
// returned function consumes any unread attachments, so it must be called either before the first
// attachment is read or after the last.
func (s *stream) digest(document func() (string, error)) func() (string, error) {
	h, next, opened := sha256.New(), s.next, 0
	s.next = func() (io.Reader, error) {
		opened++
		r, err := next()
		return io.TeeReader(r, h), err
	}
	return sync.OnceValues(func() (string, error) {
		for _, p := range s.parts[opened:] {
			if _, err := io.Copy(io.Discard, &exactReader{s: s, left: p.length}); err != nil {
				return "", err
			}
		}
		sum, err := document()
		return sum + hex.EncodeToString(h.Sum(nil)[:16]), err
	})
}
