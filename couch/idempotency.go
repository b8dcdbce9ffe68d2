package couch

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"sync"

	"github.com/starintel/fencerider/leaseclient"
)

// hasIdempotencyKey reports whether a request has an Idempotency-Key, so that it may have been sent before.
func hasIdempotencyKey(r *http.Request) bool { return r.Header.Get("Idempotency-Key") != "" }

// commitID returns the id of a commit. The id is derived from the Idempotency-Key if the worker has sent one, so a
// repeated request has the same id. Otherwise it is random.
func commitID(r *http.Request, lockKey, part string) string {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return leaseclient.NewID("commit")
	}
	sum := sha256.Sum256([]byte(lockKey + "\x00" + key + "\x00" + part))
	return "commit_" + hex.EncodeToString(sum[:16])
}

// idempotentDocumentID returns an id for a document that came without one. A request with an
// Idempotency-Key gets the same id each time, so that a repeated creation is the same write. part
// tells the documents of one request apart.
func idempotentDocumentID(r *http.Request, database, part string) string {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return newDocumentID()
	}
	sum := sha256.Sum256([]byte(database + "\x00" + key + "\x00" + part))
	return hex.EncodeToString(sum[:16])
}

// digest returns the function for [docwrite.Write].Digest. The digest covers only the worker's request, and no data
// that the sidecar has read from CouchDB.
func (x *documentWrite) digest() func() (string, error) {
	h := sha256.New()
	fmt.Fprintf(h, "%q %s", x.Rev, x.digestInput)
	if x.digestInput == nil {
		h.Write(x.Doc)
	}
	sum := hex.EncodeToString(h.Sum(nil)[:16])
	return func() (string, error) { return sum, nil }
}

// digest adds the bytes of the parts to the digest of their document. The function that it returns is
// called before the first part is read, or after the last one.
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
