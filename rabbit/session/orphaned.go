package session

// Orphan marks the channel as closed for the worker while it remains open at the broker.
func (ch *Channel) Orphan() { ch.state = Orphaned }

// Orphaned reports whether the worker has closed a channel that is still open at the broker.
func (ch *Channel) Orphaned() bool { return ch.state == Orphaned }

// Resume reuses an orphaned channel (one that the worker closed but that is still open at the
// broker) for the worker's new channel.open. It resets the state that the worker can see.
func (ch *Channel) Resume() {
	for _, m := range ch.unconfirmed.messages {
		if m != nil {
			m.Tag = 0 // the worker must not get confirms for messages of the channel that it closed
		}
	}
	ch.state, ch.confirm, ch.tag = Open, false, 0
	ch.fenced = ch.brokerConfirm // RabbitMQ allows no transactions on a channel in confirm mode
}

// CloseOrphaned starts closing ch if it is orphaned, and reports whether it was. If so, the caller
// must send channel.close to the broker.
func (s *Session) CloseOrphaned(ch *Channel) bool {
	if ch.state != Orphaned {
		return false
	}
	ch.state = Refusing
	ch.Deliveries.Drop()
	return true
}
