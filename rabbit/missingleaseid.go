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

// Under "unnamed: deny", a message without a name may come from a thread or a tool that has outlived a lost run. Its refusal must
// not harm the healthy jobs beside it, and would recur in each run of a job that has forgotten the header. So it repeats no job:
//
//	the channel                             the worker gets
//	has confirms                            basic.nack
//	has none, and the worker takes jobs     no error, except at a channel.close directly behind the message
//	has none, and the worker takes no jobs  channel.close
//	has transactions, and so no jobs        channel.close at tx.commit, which refuses the whole transaction

// lacksLeaseID reports whether the message is refused because it names no lease.
func (a *admission) lacksLeaseID() bool { return errors.Is(a.err, fence.ErrMissingLeaseID) }

// requiresLeaseID reports whether a rule with "unnamed: deny" decides about a message.
func (r *resolver) requiresLeaseID(p *settle.Message) bool {
	if !r.opts.Policy().RequiresLeaseIDs() {
		return false
	}
	d, _ := r.probePolicy(p) // the rule also decides if it finds no key
	return d.LeaseIDRequiredBy != ""
}

// isRetryWithoutLeaseID reports whether "unnamed: deny" in its rule would refuse a job's copy or reply.
func (r *resolver) isRetryWithoutLeaseID(p *settle.Message) bool {
	if directivesOf(p).lease != "" {
		return false
	}
	d, err := r.probePolicy(p)
	return fence.LacksLeaseID(d, err, "")
}

// checkLeaseID records whether a message names no lease, and refuses it if its rule demands a name. d and a.err are the policy's.
func (a *admission) checkLeaseID(leases fence.Leases, p *settle.Message, d policy.Decision) {
	leaseID := directivesOf(p).lease
	a.withoutLeaseID = fence.LacksLeaseID(d, a.err, leaseID)
	if refusal := fence.RequireLeaseID(leases, d, leaseID, fence.HeaderLease); refusal != nil {
		a.decision, a.err = d, refusal
	}
}

// defersToRules reports whether a rule with "unnamed: deny" decides about a run's message without the header. If the message
// borrows a lease, it has its name. Its fate then only keeps it from doubling a job that runs again.
func (r *resolver) defersToRules(p *settle.Message, disposition runs.Disposition) bool {
	if !r.requiresLeaseID(p) {
		return false
	}
	d, _ := r.probePolicy(p)
	return !d.Borrows() || disposition != runs.Discarded
}

// dropWithoutLeaseID drops a message without a name and without a confirm, and reports whether it has done so. A close would requeue the
// channel's jobs, and drop the later messages of other jobs.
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

// refuseAtCommit lets a transaction hold a message without a name, and fail at its commit. After an earlier close, the rest of the
// transaction would count as dropped, and its job would run again.
func (a *admission) refuseAtCommit(ch *session.Channel) {
	if a.lacksLeaseID() && ch != nil && ch.Transacted() {
		a.commitErr, a.err, a.needsNoLease = a.err, nil, true
	}
}
