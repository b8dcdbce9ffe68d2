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

// maxCursorBytes is the maximum length of a pagination cursor that a client may send.
const maxCursorBytes = 1024

// cursorEncoding is the base64 encoding of pagination cursors. Strict mode ensures that each cursor
// has only one valid encoding.
var cursorEncoding = base64.RawURLEncoding.Strict()

// newCursorCipher creates the cipher that encrypts pagination cursors. Signing them wouldn't be
// enough: a cursor contains the digest of a lock key, which may belong to a lease that the caller
// isn't allowed to see.
func newCursorCipher(key []byte) (cipher.AEAD, error) {
	sum := sha256.Sum256(key)
	block, err := aes.NewCipher(sum[:])
	if err != nil {
		return nil, fmt.Errorf("api: create the cipher for pagination cursors: %w", err)
	}
	return cipher.NewGCM(block)
}

// sealCursor encrypts the store's pagination position into a cursor for the client. The cursor is
// valid only for the given principal and filter.
func (s *Server) sealCursor(principal, position string, filter ...string) string {
	if position == "" {
		return ""
	}
	nonce := make([]byte, s.cursors.NonceSize())
	_, _ = rand.Read(nonce)
	return cursorEncoding.EncodeToString(s.cursors.Seal(nonce, nonce, []byte(position), cursorContext(principal, filter)))
}

// unsealCursor decrypts a client's cursor and returns the store's pagination position. It fails if
// the cursor was issued for a different principal or filter.
func (s *Server) unsealCursor(principal, cursor string, filter ...string) (string, error) {
	if cursor == "" {
		return "", nil
	}
	bad := &leaseclient.InvalidError{Field: "cursor", Reason: "is invalid, or was issued for a different caller or filter; " +
		"request the first page again without a cursor"}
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

// cursorContext returns the AEAD additional data that binds a cursor to a principal and a filter.
func cursorContext(principal string, filter []string) []byte {
	// JSON gives each list of strings a distinct encoding, and marshaling strings can't fail.
	b, _ := json.Marshal(append([]string{principal}, filter...))
	return b
}
