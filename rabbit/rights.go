package rabbit

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"sync"

	"github.com/starintel/fencerider/rabbit/wire"
)

// rights remember to which exchanges workers' own users have published. Settlement publishes with
// the sidecar's credentials, and must not publish for a worker what the worker's own user may not
// publish. So settlement delivers a message only if RabbitMQ has taken an earlier message of the
// same user for the same exchange. When that is not known yet, the commit log names the right that
// the message needs.
type rights struct {
	// secret makes sure that nobody can guess a password from a name in the commit log.
	secret []byte

	mu    sync.Mutex
	shown map[string]bool
}

// maxRights bounds the rights that are remembered. A right that was dropped is learned again from
// the next confirm.
const maxRights = 10_000

// newRights returns an empty memory with a new secret.
func newRights() *rights {
	r := &rights{secret: make([]byte, sha256.Size), shown: make(map[string]bool)}
	_, _ = rand.Read(r.secret) // never fails
	return r
}

// user returns a name for the user that has logged in with a SASL response.
func (r *rights) user(login wire.StartOK) string {
	return r.name(login.Mechanism, string(login.Response))
}

// rightFor names the right that the worker's user needs to publish to an exchange. It returns an
// empty text when the user is known to have the right. Only the decider calls it.
func (c *conn) rightFor(exchange string) string {
	if c.user == "" || c.exchanges[exchange] {
		return ""
	}
	if right := c.unproved(exchange); right != "" {
		return right
	}
	if c.exchanges == nil || len(c.exchanges) >= maxRights {
		c.exchanges = make(map[string]bool)
	}
	c.exchanges[exchange] = true
	return ""
}

// unproved is rightFor without the decider's cache, for a worker with a user of its own.
func (c *conn) unproved(exchange string) string {
	r := c.s.opts.Effector.rights
	if right := r.name(c.user, c.vhost, exchange); !r.has(right) {
		return right
	}
	return ""
}

// awaitProof waits for the broker's answer to a message that was accepted on an unproved right.
// Settlement can only put such a message into quarantine, so a connection has one at a time. The wait
// ends with the arrival bound of the message. On a blocked connection it ends when a lease is lost.
func (c *conn) awaitProof(adm *admission) {
	if adm.right == "" || adm.accepted == nil {
		return
	}
	c.mu.Lock()
	losses := c.losses
	c.mu.Unlock()
	for c.failure() == nil {
		// The session can also become idle without a frame of the broker, and then nobody notifies.
		if c.await(watchEvery, nil, func() bool { return c.session.Idle() || c.blocked && c.losses != losses }) {
			return
		}
	}
}

// name returns a name for texts that does not reveal them.
func (r *rights) name(parts ...string) string {
	h := hmac.New(sha256.New, r.secret)
	for _, p := range parts {
		h.Write([]byte(p))
		h.Write([]byte{0})
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// show notes that RabbitMQ has taken a message that needed a right, or has refused such a message.
func (r *rights) show(right string, taken bool) {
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

// has reports whether RabbitMQ has taken a message that needed a right.
func (r *rights) has(right string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shown[right]
}
