package settle

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"sync"

	"github.com/starintel/fencerider/rabbit/wire"
)

// Permissions remember the exchanges to which the workers' own users have published. Settlement uses
// the sidecar's credentials, and must not bypass the permissions of a worker's user. So it
// delivers a message only if RabbitMQ has accepted an earlier message of the same user for the
// same exchange. Until that is known, the commit log names the permission that the message needs.
type Permissions struct {
	// secret is the HMAC key. It keeps readers of the commit log from guessing a password from a
	// permission's name.
	secret []byte

	mu      sync.Mutex
	granted map[string]bool
}

// maxPermissions bounds the remembered permissions. A dropped permission is learned again from the next
// confirm.
const maxPermissions = 10_000

func newPermissions() *Permissions {
	r := &Permissions{secret: make([]byte, sha256.Size), granted: make(map[string]bool)}
	_, _ = rand.Read(r.secret) // never fails
	return r
}

// User returns an opaque name for the credentials of a login.
func (r *Permissions) User(login wire.StartOK) string {
	return r.Hash(login.Mechanism, string(login.Response))
}

// Hash returns a keyed hash of the parts, which does not reveal them.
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
