package rabbit

import "time"

// unblockGrace is how long message deadlines stay suspended after the broker unblocks a connection.
// The broker needs this time to read the frames that queued up during the alarm.
const unblockGrace = 10 * time.Second

// alarm tracks whether a RabbitMQ memory or disk alarm is blocking a connection.
type alarm struct {
	// blocked is set between connection.blocked and connection.unblocked. unblockedAt is the time
	// of the most recent connection.unblocked.
	blocked     bool
	unblockedAt time.Time
	// leaseLost is set if a lease was lost during the current call to [loop.awaitBroker].
	leaseLost bool
}

// suspendsDeadlines reports whether message deadlines are suspended because the broker is blocking
// the connection, or unblocked it less than unblockGrace ago.
func (a *alarm) suspendsDeadlines(now time.Time) bool {
	return a.blocked || now.Sub(a.unblockedAt) < unblockGrace
}

// onBlocked handles connection.blocked and connection.unblocked.
func (l *loop) onBlocked(blocked bool) {
	l.alarm.blocked = blocked
	if blocked {
		l.server.alarmSeen.Store(l.host.now().UnixNano())
		l.log.Warn("RabbitMQ blocked a connection because of a memory or disk alarm; publishes will wait until the alarm clears")
		return
	}
	l.alarm.unblockedAt = l.host.now()
	l.log.Info("RabbitMQ unblocked a connection; publishing has resumed")
}

// awaitBroker handles events until met returns true or the broker connection is lost. While the
// broker is blocking the connection, it also returns when a lease is lost, so that the store can
// refuse that lease's messages and the worker finds out immediately.
func (l *loop) awaitBroker(met func() bool) {
	l.alarm.leaseLost = false
	l.await(func() bool { return met() || l.session.BrokerLost() || l.alarm.blocked && l.alarm.leaseLost })
}

// awaitUnblocked waits until the broker unblocks the connection. A worker connected directly to the
// broker would have to wait in the same way.
func (l *loop) awaitUnblocked() { l.awaitBroker(func() bool { return !l.alarm.blocked }) }
