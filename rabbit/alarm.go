package rabbit

import "time"

// unblockGrace is how long arrival bounds are not enforced after the broker has unblocked a
// connection. The broker first reads the frames that waited.
const unblockGrace = 10 * time.Second

// alarm tracks a memory or disk alarm of the broker on one connection.
type alarm struct {
	// blocked is set between connection.blocked and connection.unblocked. freed is the time of the last unblock.
	blocked     bool
	unblockedAt time.Time
	// leaseLost is set if a lease was lost during the current awaitBroker.
	leaseLost bool
}

// suspendsDeadlines reports whether the broker may take longer than the arrival bound.
func (a *alarm) suspendsDeadlines(now time.Time) bool {
	return a.blocked || now.Sub(a.unblockedAt) < unblockGrace
}

// onBlocked handles connection.blocked and connection.unblocked.
func (l *loop) onBlocked(blocked bool) {
	l.alarm.blocked = blocked
	if blocked {
		l.server.alarmSeen.Store(l.host.now().UnixNano())
		l.log.Warn("RabbitMQ is short of memory or disk and has blocked a connection; its publishes wait")
		return
	}
	l.alarm.unblockedAt = l.host.now()
	l.log.Info("RabbitMQ has unblocked a connection")
}

// awaitBroker handles events until a condition that depends on the broker holds, or the broker connection is lost. On a
// blocked connection a lost lease also ends the wait: the store then refuses the messages, and the worker is told at once.
func (l *loop) awaitBroker(met func() bool) {
	l.alarm.leaseLost = false
	l.await(func() bool { return met() || l.session.BrokerLost() || l.alarm.blocked && l.alarm.leaseLost })
}

// awaitUnblocked waits until the broker unblocks the connection, as the worker would without the sidecar.
func (l *loop) awaitUnblocked() { l.awaitBroker(func() bool { return !l.alarm.blocked }) }
