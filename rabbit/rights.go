package rabbit

// maxExchanges bounds the proved exchanges that a connection remembers.
const maxExchanges = 10_000

// rightFor names the right that the worker's user needs to publish to an exchange. It returns an
// empty text when the user is known to have the right. Only the decider calls it.
func (c *conn) rightFor(exchange string) string {
	if c.user == "" || c.exchanges[exchange] {
		return ""
	}
	if right := c.unproved(exchange); right != "" {
		return right
	}
	if c.exchanges == nil || len(c.exchanges) >= maxExchanges {
		c.exchanges = make(map[string]bool)
	}
	c.exchanges[exchange] = true
	return ""
}

// unproved is rightFor without the decider's cache, for a worker with a user of its own.
func (c *conn) unproved(exchange string) string {
	r := c.s.opts.Effector.Rights
	if right := r.Name(c.user, c.vhost, exchange); !r.Has(right) {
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
