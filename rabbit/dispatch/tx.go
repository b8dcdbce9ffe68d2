package dispatch

import (
	"slices"

	"github.com/starintel/fencerider/rabbit/wire"
)

// HasHadJobs reports whether the sidecar has ever held a delivery on the channel with the given
// number.
func (s *Dispatcher) HasHadJobs(id uint16) bool {
	ch := Of(s.session.Channel(id))
	return ch != nil && ch.renumbered
}

// LastTag returns the most recent delivery tag given to the worker on this channel.
func (ch *Channel) LastTag() uint64 { return ch.unacked.last }

// LimitAck rewrites an ack or nack of all deliveries (tag 0) so that it only covers tags up to
// last. That excludes deliveries that the worker received between sending the frame and sending
// tx.commit. LimitAck returns nil if the frame then covers nothing. Other frames are returned
// unchanged.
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

// EndTransaction clears the list of uncommitted acknowledgements. If the transaction was rolled
// back, it first marks their deliveries as unacknowledged again.
func (ch *Channel) EndTransaction(rolledBack bool) {
	if rolledBack {
		ch.restoreUnacked(ch.uncommitted)
	}
	ch.uncommitted = nil
}

// mayCommit reports whether the sidecar can send and commit its own requeues. It can't while the
// broker has uncommitted acknowledgements from the worker, because the commit would include them.
// The requeues then wait until the worker's transaction finishes. This only affects
// acknowledgements sent before the channel's first job, since later ones aren't forwarded ahead of
// their commit.
func (ch *Channel) mayCommit() bool { return len(ch.uncommitted) == 0 }

// withOwnCommit appends a tx.commit to the sidecar's own reject frames if the channel is
// transactional, so that they take effect.
func (ch *Channel) withOwnCommit(rejects []byte) []byte {
	if len(rejects) == 0 || !ch.Transacted() {
		return rejects
	}
	return ch.AppendOwnCommit(rejects)
}

// Probe returns a no-op request to send to the broker. Once [Channel.Answered] returns true, the
// broker has processed all earlier commands on the channel.
func (ch *Channel) Probe() []byte { return ch.appendProbe(nil) }

// Answered reports whether the broker has replied to every basic.qos of the channel.
func (ch *Channel) Answered() bool { return len(ch.consumers.pendingQos) == 0 }

// Replaceable reports whether the channel could be closed at the broker without side effects,
// because it has no consumers, pending requests or unacknowledged deliveries.
func (ch *Channel) Replaceable() bool {
	h := &ch.held
	deliveries := len(ch.unacked.spans) + len(h.toRequeue) + len(h.toReject) + len(h.pendingRequeues)
	return ch.consumers.MaxListLen() == 0 && deliveries == 0 && !ch.NeedsTick() && !h.hasUnackedStreamMessage && !ch.unacked.overflow
}

// Inherit takes over the state of old, a channel that the sidecar has replaced at the broker
// without the worker noticing. The worker's delivery tags continue where they left off. Inherit
// returns the frames that restore the prefetch on the new channel.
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
