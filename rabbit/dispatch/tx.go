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
		ch.restoreUnacked(ch.uncommitted)
	}
	ch.uncommitted = nil
}

// mayCommit reports whether the sidecar can commit a requeue of its own. That is impossible while the
// broker has uncommitted acknowledgements of the worker, which it only gets before the channel's first
// job. The requeue then waits for the end of the worker's transaction.
func (ch *Channel) mayCommit() bool { return len(ch.uncommitted) == 0 }

// withOwnCommit returns frames with the sidecar's own rejects, followed by a tx.commit if the channel
// needs one.
func (ch *Channel) withOwnCommit(rejects []byte) []byte {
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
	deliveries := len(ch.unacked.spans) + len(h.toRequeue) + len(h.toReject) + len(h.pendingRequeues)
	return ch.consumers.MaxListLen() == 0 && deliveries == 0 && !ch.NeedsTick() && !h.hasUnackedStreamMessage && !ch.unacked.overflow
}

// Inherit continues a channel that the sidecar has replaced at the broker. It returns the frames that
// restore the prefetch. The worker's delivery tags go on from where they were.
func (ch *Channel) Inherit(old *Channel) (frames []byte) {
	c := &ch.consumers
	c.consumerPrefetch, c.globalPrefetch, c.competing = old.consumers.consumerPrefetch, old.consumers.globalPrefetch, old.consumers.competing
	ch.unacked.last = old.unacked.last
	ch.renumbered = ch.unacked.last > 0
	if c.consumerPrefetch > 0 {
		frames = ch.appendQos(frames, wire.Qos{Messages: c.consumerPrefetch})
	}
	return append(frames, ch.withdrawCredit()...)
}
