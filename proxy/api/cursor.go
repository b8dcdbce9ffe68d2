package api

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// maxCursorBytes bounds the length of a cursor.
const maxCursorBytes = 1024

// cursorEncoding writes cursors. It is strict, so that no two texts are one
// cursor.
var cursorEncoding = base64.RawURLEncoding.Strict()

// newCursorCipher creates the cipher that seals cursors. A position in a listing
// is the digest of a lock key, perhaps of a lease outside the caller's scope. So
// cursors are encrypted, not only signed.
func newCursorCipher(key []byte) (cipher.AEAD, error) {
	sum := sha256.Sum256(key)
	block, err := aes.NewCipher(sum[:])
	if err != nil {
		return nil, fmt.Errorf("api: cursor key: %w", err)
	}
	return cipher.NewGCM(block)
}

// sealCursor encrypts a position in a listing as a cursor, which is valid only for
// this principal and this filter.
func (s *Server) sealCursor(principal, position string, filter ...string) string {
	if position == "" {
		return ""
	}
	nonce := make([]byte, s.cursors.NonceSize())
	_, _ = rand.Read(nonce)
	return cursorEncoding.EncodeToString(s.cursors.Seal(nonce, nonce, []byte(position), cursorContext(principal, filter)))
}

// unsealCursor decrypts a cursor into a position in a listing.
func (s *Server) unsealCursor(principal, cursor string, filter ...string) (string, error) {
	if cursor == "" {
		return "", nil
	}
	bad := &leaseclient.InvalidError{Field: "cursor", Reason: "is not one that this listing handed out to you"}
	if len(cursor) > maxCursorBytes {
		return "", bad
	}
	b, err := cursorEncoding.DecodeString(cursor)
	n := s.cursors.NonceSize()
	if err != nil || len(b) < n {
		return "", bad
	}
	position, err := s.cursors.Open(nil, b[:n], b[n:], cursorContext(principal, filter))
	if err != nil {
		return "", bad
	}
	return string(position), nil
}

// cursorContext names the principal and the filter that a cursor is bound to.
func cursorContext(principal string, filter []string) []byte {
	// Strings always encode, and as JSON no two lists are one text.
	b, _ := json.Marshal(append([]string{principal}, filter...))
	return b
}
