package settle

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"sync"

	"github.com/starintel/fencerider/rabbit/wire"
)

// Permissions tracks the exchanges to which each worker's RabbitMQ user has successfully published.
// Settlement publishes with the sidecar's credentials, and must not bypass the permissions of the
// worker's user. It therefore delivers a message only if RabbitMQ has accepted an earlier message
// from the same user for the same exchange. Until that has happened, each message's commit log
// entry records the permission that it needs.
type Permissions struct {
	// secret is the HMAC key for permission names. The names are derived from credentials, so
	// without the key a reader of the commit log could use them to guess a password.
	secret []byte

	mu      sync.Mutex
	granted map[string]bool
}

// maxPermissions limits how many permissions are cached. An evicted permission is learned again
// from the next publisher confirm.
const maxPermissions = 10_000

func newPermissions() *Permissions {
	r := &Permissions{secret: make([]byte, sha256.Size), granted: make(map[string]bool)}
	_, _ = rand.Read(r.secret) // never fails
	return r
}

// User returns an opaque identifier for the credentials in a connection.start-ok.
func (r *Permissions) User(login wire.StartOK) string {
	return r.Hash(login.Mechanism, string(login.Response))
}

// Hash returns a hex-encoded HMAC of the parts, from which the parts can't be recovered.
func (r *Permissions) Hash(parts ...string) string {
	h := hmac.New(sha256.New, r.secret)
	for _, p := range parts {
		h.Write([]byte(p))
		h.Write([]byte{0})
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// Record records whether RabbitMQ accepted or refused a message that needed a permission.
func (r *Permissions) Record(permission string, accepted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !accepted {
		delete(r.granted, permission)
		return
	}
	if len(r.granted) >= maxPermissions {
		clear(r.granted)
	}
	r.granted[permission] = true
}

// Has reports whether RabbitMQ has accepted a message that needed this permission.
func (r *Permissions) Has(permission string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.granted[permission]
}
