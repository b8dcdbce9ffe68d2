package dispatch

import (
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// HasHadJobs reports whether the sidecar has ever held a delivery of the channel with a number.
func (s *Dispatcher) HasHadJobs(id uint16) bool {
	ch := Of(s.session.Channel(id))
	return ch != nil && ch.renumbered
}

// LastTag returns the worker's tag of the channel's latest delivery.
func (ch *Channel) LastTag() uint64 { return ch.unacked.last }

// LimitAck keeps an ack or nack of all deliveries (tag 0) from covering those after the tag last. The
// worker may have received them between that frame and its tx.commit. LimitAck returns nil if the
// frame covers nothing, and any other frame unchanged.
func (ch *Channel) LimitAck(f wire.Frame, last uint64) wire.Frame {
	a, err := wire.ParseAcknowledgement(f.Method(), f.Payload())
	if err != nil || !a.Multiple || a.Tag != 0 {
		return f
	}
	for _, d := range slices.Backward(ch.unacked.spans) {
		if d.tag <= last {
			a.Tag = min(last, d.tag+d.n-1)
			return a.Append(nil, ch.ID(), f.Method())
		}
	}
	return nil
}

// EndTransaction forgets the acknowledgements of a transaction, or undoes them after a rollback.
func (ch *Channel) EndTransaction(rolledBack bool) {
	if rolledBack {
		ch.restore(ch.uncommitted)
	}
	ch.uncommitted = nil
}

// mayCommit reports whether the sidecar can commit a requeue of its own. That is impossible while the
// broker has uncommitted acknowledgements of the worker, which it only gets before the channel's first
// job. The requeue then waits for the end of the worker's transaction.
func (ch *Channel) mayCommit() bool { return len(ch.uncommitted) == 0 }

// committed returns frames with the sidecar's own rejects, followed by a tx.commit if the channel
// needs one.
func (ch *Channel) committed(rejects []byte) []byte {
	if len(rejects) == 0 || !ch.Transacted() {
		return rejects
	}
	return ch.AppendOwnCommit(rejects)
}

// Probe returns a request that changes nothing. Once [Channel.Answered] holds, the broker has handled
// all earlier commands of the channel.
func (ch *Channel) Probe() []byte { return ch.appendProbe(nil) }

// Answered reports whether the broker has replied to every basic.qos of the channel.
func (ch *Channel) Answered() bool { return len(ch.consumers.pendingQos) == 0 }

// Replaceable reports whether the channel could be closed at the broker without any effect: it has no
// consumer, no pending request and no unacknowledged delivery.
func (ch *Channel) Replaceable() bool {
	h := &ch.held
	deliveries := len(ch.unacked.spans) + len(h.leaving) + len(h.dead) + len(h.parked)
	return ch.consumers.Open() == 0 && deliveries == 0 && !ch.Holds() && !h.stranded && !ch.unacked.overflow
}

// Inherit continues a channel that the sidecar has replaced at the broker. It returns the frames that
// restore the prefetch. The worker's delivery tags go on from where they were.
func (ch *Channel) Inherit(old *Channel) (frames []byte) {
	c := &ch.consumers
	c.each, c.shared, c.competing = old.consumers.each, old.consumers.shared, old.consumers.competing
	ch.unacked.last = old.unacked.last
	ch.renumbered = ch.unacked.last > 0
	if c.each > 0 {
		frames = ch.appendQos(frames, wire.Qos{Messages: c.each})
	}
	return append(frames, ch.withdrawCredit()...)
}
