package rabbit

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// headerDropIfLost asks the sidecar to discard a message if the message's lease ID belongs to a
// stale attempt (one that has lost its lease). It is meant for unfenced messages, because the gate
// already refuses such a message if it is fenced.
//
// The header has no effect under fence: off, or for the kinds of lease listed in
// fence/jobs/discard.go. The lease store isn't consulted, so the header works only if this sidecar
// already knows that the lease is lost.
const headerDropIfLost = "x-fencerider-drop-if-lost"

// discardUnfenced reports whether an unfenced message must be discarded. That is the case if it has
// headerDropIfLost and comes from an attempt that has lost its lease. The discard is then recorded
// in the metrics, the audit log and the log. It doesn't count as a failed write of the job, because
// the lease is already lost.
func (l *loop) discardUnfenced(p *settle.Message) bool {
	headers := directivesOf(p)
	if !headers.dropIfLost || headers.lease == "" || l.opts.Observe != nil {
		return false
	}
	if d, err := l.resolver.askPolicy(p); err == nil && d.Verdict == policy.Off {
		return false
	}
	ref, lost := l.opts.Jobs.ShouldDiscard(headers.lease)
	if !lost {
		return false
	}
	result := fence.ResultOf(fence.LeaseLostError(ref))
	l.opts.OnResult(result)
	l.opts.OnDiscarded()
	l.log.Info("discarded a message because its job lost its lease and the message has the header "+headerDropIfLost,
		zap.String("code", string(result.Code)), zap.String("correlation_id", result.Correlation),
		zap.String("target_id", ref.Identity.TargetID), zap.String("lease_id", ref.LeaseID),
		zap.String("exchange", p.Exchange), zap.String("routing_key", p.RoutingKey))
	return true
}

// dropIfLost discards an unfenced publish that has headerDropIfLost and comes from a stale attempt.
// It reports whether the publish was discarded.
func (l *loop) dropIfLost(cmd command, ch *session.Channel, adm *admission) bool {
	if !adm.needsNoLease || ch == nil || ch.Ended() {
		return false
	}
	if l.discardUnfenced(cmd.publish) {
		l.confirmDiscarded(cmd, ch)
		return true
	}
	if !ch.Transacted() {
		l.countUnfenced(adm.unfencedRule, cmd.publish)
	}
	return false
}

// dropIfLostAtCommit removes unfenced messages with headerDropIfLost from a transaction if their
// attempts lost their leases between the publish and the tx.commit.
func (l *loop) dropIfLostAtCommit(tx *session.Transaction) {
	tx.Drop(func(m *session.Message) bool {
		discarded := m.Planned == nil && l.discardUnfenced(l.uncommitted[m].publish)
		if discarded {
			l.takeUncommitted(m)
		}
		return discarded
	})
}

// countUnfenced calls [Options.OnUnfenced] for a message that rule lets through without a lease. It
// does nothing if rule is empty or the message is a built-in Celery task.
func (t *connParams) countUnfenced(rule string, p *settle.Message) {
	if rule != "" && t.opts.OnUnfenced != nil && !(policy.Delivery{Header: dispatch.Headers(p.Props)}).IsCeleryBuiltin() {
		t.opts.OnUnfenced(rule, p.Exchange, p.RoutingKey)
	}
}
