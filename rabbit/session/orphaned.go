package session

// Orphan ends a channel for the worker, and keeps it open at the broker.
func (ch *Channel) Orphan() { ch.state = Orphaned }

// Orphaned reports whether the worker has closed a channel that is still open at the broker.
func (ch *Channel) Orphaned() bool { return ch.state == Orphaned }

// Resume gives a vacant channel to the worker as a new one.
func (ch *Channel) Resume() {
	for _, m := range ch.unconfirmed.messages {
		if m != nil {
			m.Tag = 0 // the confirm belongs to the earlier channel
		}
	}
	ch.state, ch.confirm, ch.tag = Open, false, 0
	ch.fenced = ch.brokerConfirm // the broker allows no transaction after confirms
}

// CloseOrphaned ends a vacant channel, and reports whether it was one. The caller then closes the channel at the broker.
func (s *Session) CloseOrphaned(ch *Channel) bool {
	if ch.state != Orphaned {
		return false
	}
	ch.state = Refusing
	ch.Deliveries.Drop()
	return true
}
