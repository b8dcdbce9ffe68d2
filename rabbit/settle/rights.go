package settle

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"sync"

	"github.com/starintel/fencerider/rabbit/wire"
)

// Rights remember to which exchanges workers' own users have published. Settlement publishes with
// the sidecar's credentials, and must not publish for a worker what the worker's own user may not
// publish. So settlement delivers a message only if RabbitMQ has taken an earlier message of the
// same user for the same exchange. When that is not known yet, the commit log names the right that
// the message needs.
type Rights struct {
	// secret makes sure that nobody can guess a password from a name in the commit log.
	secret []byte

	mu    sync.Mutex
	shown map[string]bool
}

// maxRights bounds the rights that are remembered. A right that was dropped is learned again from
// the next confirm.
const maxRights = 10_000

// newRights returns an empty memory with a new secret.
func newRights() *Rights {
	r := &Rights{secret: make([]byte, sha256.Size), shown: make(map[string]bool)}
	_, _ = rand.Read(r.secret) // never fails
	return r
}

// User returns a name for the user that has logged in with a SASL response.
func (r *Rights) User(login wire.StartOK) string {
	return r.Name(login.Mechanism, string(login.Response))
}

// Name returns a name for texts that does not reveal them.
func (r *Rights) Name(parts ...string) string {
	h := hmac.New(sha256.New, r.secret)
	for _, p := range parts {
		h.Write([]byte(p))
		h.Write([]byte{0})
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// Show notes that RabbitMQ has taken a message that needed a right, or has refused such a message.
func (r *Rights) Show(right string, taken bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !taken {
		delete(r.shown, right)
		return
	}
	if len(r.shown) >= maxRights {
		clear(r.shown)
	}
	r.shown[right] = true
}

// Has reports whether RabbitMQ has taken a message that needed a right.
func (r *Rights) Has(right string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shown[right]
}
