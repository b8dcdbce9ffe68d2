package rabbit

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// headerDropIfLost asks the sidecar to withhold a message that needs no lease, if the lease that it names is a lost run's.
// A fenced message needs no such header, since the gate refuses it. The header has no effect under fence: off, and for the
// leases that fence/jobs/discard.go lists. The lease store is not asked, so the sidecar must know of the loss.
const headerDropIfLost = "x-fencerider-drop-if-lost"

// discardUnfenced reports whether a message that needs no lease is withheld at its own request. If so, it records that in
// the metrics, the audit trail and the log. The message is charged to no job, since its run is lost already.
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
	l.log.Info("withheld a message of a lost run, as its header "+headerDropIfLost+" asks",
		zap.String("code", string(result.Code)), zap.String("correlation_id", result.Correlation),
		zap.String("target_id", ref.Identity.TargetID), zap.String("lease_id", ref.LeaseID),
		zap.String("exchange", p.Exchange), zap.String("routing_key", p.RoutingKey))
	return true
}

// dropIfLost withholds a publish of a lost run that asks for it, and reports whether it has done so.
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

// dropIfLostAtCommit takes the messages out of a transaction that ask for it, and whose runs were lost after the publish.
func (l *loop) dropIfLostAtCommit(tx *session.Transaction) {
	tx.Drop(func(m *session.Message) bool {
		discarded := m.Planned == nil && l.discardUnfenced(l.uncommitted[m].publish)
		if discarded {
			l.takeUncommitted(m)
		}
		return discarded
	})
}

// countUnfenced reports a message that passes without a lease under a rule. An empty rule reports nothing.
func (t *connParams) countUnfenced(rule string, p *settle.Message) {
	if rule != "" && t.opts.OnUnfenced != nil && !(policy.Delivery{Header: dispatch.Headers(p.Props)}).IsCeleryBuiltin() {
		t.opts.OnUnfenced(rule, p.Exchange, p.RoutingKey)
	}
}
