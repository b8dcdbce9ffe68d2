package rabbit

import (
	"slices"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// AlertJobAtRisk is the alert raised when a job is repeatedly requeued to a quorum queue without
// ever running, and so risks reaching the queue's delivery limit.
const AlertJobAtRisk = "job_at_risk"

// orphanedConnDivisor limits how many broker connections can stay open after their workers have
// disconnected. The limit is [Options.MaxConnections] / orphanedConnDivisor.
const orphanedConnDivisor = 4

// alertJobAtRisk raises AlertJobAtRisk for a job that is close to its queue's delivery limit.
func (l *loop) alertJobAtRisk(r dispatch.AtRiskJob) {
	if l.opts.OnAlert != nil {
		l.opts.OnAlert(AlertJobAtRisk)
	}
	l.log.Error("a waiting job is being requeued again, and its quorum queue may drop it at the delivery limit; "+
		"keep the worker's sidecar running, use a classic queue, or set delivery-limit to -1 "+
		"(but before RabbitMQ 4.3, a queue with a single active consumer needs a delivery limit to keep jobs in order)",
		zap.String("alert", AlertJobAtRisk), zap.String("target_id", r.Key), zap.String("queue", r.Queue),
		zap.String("message_id", r.MessageID), zap.Int("returns", r.Requeues+1))
}

// orphanChannel closes a channel from the worker's point of view, but keeps it open at the broker
// to hold the jobs whose requeue is deferred.
func (l *loop) orphanChannel(ch *session.Channel) {
	frames, cancelled := dispatch.Of(ch).Orphan()
	l.advance(ch)
	for _, consumer := range cancelled {
		l.savePositions(ch, consumer)
	}
	l.outbox.add(framesFor(ch, frames))
}

// awaitChannelsDrained waits until the broker has processed everything that the worker sent on the
// given channels before leaving them. The channels are orphaned: closed for the worker, but still
// open at the broker. If a channel takes longer than closeWait, it is closed at the broker too.
func (l *loop) awaitChannelsDrained(channels ...*session.Channel) {
	pending := func(ch *session.Channel) bool { return !dispatch.Of(ch).Drained() }
	l.awaitWithin(closeWait, func() bool { return !slices.ContainsFunc(channels, pending) })
	for _, ch := range channels {
		if pending(ch) && l.session.CloseOrphaned(ch) {
			l.sendOwnClose(ch)
		}
	}
}

// orphanConnection is called when the worker leaves. It reports whether the broker connection stays
// open to hold jobs that the sidecar will requeue later. If so, it keeps the channels with such
// jobs open at the broker where possible, and closes the others. The caller must then call
// [loop.serveDeferredRequeues].
func (l *loop) orphanConnection() bool {
	if l.orphaned || !l.dispatch.MustOutliveWorker() || !l.server.admitOrphanedConn() {
		return l.orphaned
	}
	l.orphaned = true
	l.intake.takesJobs.Store(false)
	for _, ch := range l.session.Channels() {
		if dispatch.Of(ch).CanOrphan() {
			l.orphanChannel(ch)
		} else if l.session.Refuse(ch) {
			l.sendOwnClose(ch)
		}
	}
	return true
}

// serveDeferredRequeues disconnects the worker, and keeps the broker connection running until the
// last deferred job has been requeued or the server shuts down.
func (l *loop) serveDeferredRequeues() {
	defer l.server.orphanedConns.Add(-1)
	channels := l.session.Channels()
	l.awaitChannelsDrained(channels...)
	l.await(func() bool { return l.drained(nil) })
	brokerOpen := func() bool { return !l.session.BrokerLost() && !l.closing.Load() }
	if !brokerOpen() {
		return
	}
	if l.awaitsCloseOK {
		_ = l.toWorker.inject(0, wire.AppendMethod(nil, 0, wire.ConnectionCloseOK, nil))
	}
	l.hangUp()
	for brokerOpen() && !l.server.shuttingDown() {
		l.betweenBatches()
		if channels = slices.DeleteFunc(channels, (*session.Channel).Released); len(channels) == 0 {
			break
		}
		l.step(wakeup{closed: l.server.shutdown})
	}
	if brokerOpen() {
		l.endAllChannels()
		l.outbox.add(outbound{bytes: wire.Close{Code: 200}.Append(nil, 0, wire.ConnectionClose), last: true})
	}
}

// admitOrphanedConn reserves a slot for a broker connection that will outlive its worker. It
// returns false if the limit has been reached or the server is shutting down.
func (s *Server) admitOrphanedConn() bool {
	if s.orphanedConns.Add(1) > int64(s.opts.MaxConnections/orphanedConnDivisor) || s.shuttingDown() {
		s.orphanedConns.Add(-1)
		return false
	}
	return true
}
