// Package login decides whether a worker may use the sidecar's own CouchDB and RabbitMQ credentials
// instead of supplying its own.
//
// The CouchDB and RabbitMQ proxies both check a worker's password with this package. The package
// never sees the upstream credentials, which remain in the upstream URL and are hidden from
// workers. A nil *Login means that workers authenticate with their own credentials.
package login

import (
	"crypto/sha256"
	"crypto/subtle"
)

// Login checks the password that workers must present to use the sidecar's upstream credentials. It
// is immutable and safe for concurrent use.
type Login struct {
	sum      [sha256.Size]byte
	allowAll bool
}

// New returns a Login that accepts workers that present the given password. If the password is
// empty, it accepts anyone who can connect to the listener.
func New(password string) *Login {
	return &Login{sum: sha256.Sum256([]byte(password)), allowAll: password == ""}
}

// Accepts reports whether a worker's password is correct, comparing in constant time. Pass an empty
// string if the worker sent no password.
func (l *Login) Accepts(given string) bool {
	sum := sha256.Sum256([]byte(given))
	return subtle.ConstantTimeCompare(sum[:], l.sum[:]) == 1 || l.allowAll
}
