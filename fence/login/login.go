// Package login decides whether a worker may write with the sidecar's own credentials
// for CouchDB and RabbitMQ instead of credentials that it has itself.
//
// Both adapters check a worker's password with this package. It never holds the
// upstream credentials, which stay in the upstream URL and are hidden from workers. A
// nil *Login means that workers log in with their own credentials.
package login

import (
	"crypto/sha256"
	"crypto/subtle"
)

// Login lets the sidecar log in for its workers. It is immutable and safe for
// concurrent use.
type Login struct {
	sum      [sha256.Size]byte
	allowAll bool
}

// New returns a login that admits workers with this password. An empty password
// admits everybody who reaches the listener.
func New(password string) *Login {
	return &Login{sum: sha256.Sum256([]byte(password)), allowAll: password == ""}
}

// Accepts checks a worker's password in constant time. The password is empty if the
// worker sent none.
func (l *Login) Accepts(given string) bool {
	sum := sha256.Sum256([]byte(given))
	return subtle.ConstantTimeCompare(sum[:], l.sum[:]) == 1 || l.allowAll
}
