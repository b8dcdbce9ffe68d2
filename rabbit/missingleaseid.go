package rabbit

import (
	"errors"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// Under "unnamed: deny", a message without a lease ID is refused, because it may come from a thread
// or subprocess that has outlived a stale attempt. The refusal never causes a job to be retried.
// That would harm the worker's healthy jobs, and a job that forgets the header would fail the same
// way on every attempt. What the worker sees depends on the channel:
//
//   - With confirms, it receives basic.nack.
//   - Without confirms, a worker that consumes jobs sees no error, unless it closes the channel
//     immediately after the message.
//   - Without confirms, a worker that consumes no jobs receives channel.close.
//   - In a transaction, it receives channel.close at tx.commit, and the whole transaction is
//     refused.

// lacksLeaseID reports whether the message was refused because it carries no lease ID.
func (a *admission) lacksLeaseID() bool { return errors.Is(a.err, fence.ErrMissingLeaseID) }

// requiresLeaseID reports whether a message matches a rule with "unnamed: deny".
func (r *resolver) requiresLeaseID(p *settle.Message) bool {
	if !r.opts.Policy().RequiresLeaseIDs() {
		return false
	}
	d, _ := r.probePolicy(p) // the rule applies even if it can't extract a key
	return d.LeaseIDRequiredBy != ""
}

// isRetryWithoutLeaseID reports whether a job's retry message or reply carries no lease ID, and
// would be refused if its rule had "unnamed: deny".
func (r *resolver) isRetryWithoutLeaseID(p *settle.Message) bool {
	if directivesOf(p).lease != "" {
		return false
	}
	d, err := r.probePolicy(p)
	return fence.LacksLeaseID(d, err, "")
}

// checkLeaseID records whether a message lacks a lease ID, and refuses the message if its rule
// requires one. d and a.err must hold the policy's decision and error for the message.
func (a *admission) checkLeaseID(leases fence.Leases, p *settle.Message, d policy.Decision) {
	leaseID := directivesOf(p).lease
	a.withoutLeaseID = fence.LacksLeaseID(d, a.err, leaseID)
	if refusal := fence.RequireLeaseID(leases, d, leaseID, fence.HeaderLease); refusal != nil {
		a.decision, a.err = d, refusal
	}
}

// defersToRules reports whether a rule with "unnamed: deny" decides what happens to a job attempt's
// message that has no lease ID header. If it returns false, disposition decides instead.
//
// Such a rule normally takes precedence. The exception is a message whose disposition is Discarded
// and whose content refers to a StarIntel lease that it can borrow. That message would satisfy the
// rule. It must still be discarded, or it would duplicate a job that will be retried.
func (r *resolver) defersToRules(p *settle.Message, disposition runs.Disposition) bool {
	if !r.requiresLeaseID(p) {
		return false
	}
	d, _ := r.probePolicy(p)
	return !d.Borrows() || disposition != runs.Discarded
}

// dropWithoutLeaseID silently drops a message that was refused for lacking a lease ID, and reports
// whether it did. It applies only if the channel has neither confirms nor transactions, and the
// worker may have jobs. Closing the channel instead would requeue the channel's jobs, and drop
// later messages from other jobs.
func (l *loop) dropWithoutLeaseID(p *settle.Message, ch *session.Channel, adm *admission) bool {
	if !adm.lacksLeaseID() || !isFireAndForgetChannel(ch) {
		return false
	}
	if mayHaveJobs := l.opts.Jobs.HasJobAtWorker() || l.server.takesJobs() || l.dispatch.Consuming(); !mayHaveJobs {
		return false
	}
	l.chargeRefused(p, adm, adm.err)
	ch.DroppedRefusal = l.recordRefusal("a publish", "ACCESS_REFUSED", adm.err,
		zap.String("target_id", adm.decision.Identity.TargetID), zap.String("exchange", p.Exchange), zap.String("routing_key", p.RoutingKey))
	return true
}

// refuseAtCommit postpones the refusal of a transactional message without a lease ID until
// tx.commit. If the channel were closed earlier, the transaction's remaining messages would count
// as dropped, and their job would be retried.
func (a *admission) refuseAtCommit(ch *session.Channel) {
	if a.lacksLeaseID() && ch != nil && ch.Transacted() {
		a.commitErr, a.err, a.needsNoLease = a.err, nil, true
	}
}
