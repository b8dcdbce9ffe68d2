package rabbit

import (
	"slices"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
)

// outageCode is the model's temporary refusal. Nothing else in the model has this code.
const outageCode = leaseclient.CodeRateLimited

// storeFails decides whether a Begin meets an outage of the lease store. Only Begins of messages without confirms do.
func (w *world) storeFails(commits []leaseclient.Commit) bool {
	other := func(cm leaseclient.Commit) bool {
		if _, m, err := settle.DecodePayload(cm.Effect); err == nil {
			return w.messageBy(m.RoutingKey).fireAndForget == nil
		}
		return cm.Target != "connection "+w.l.presence.name()
	}
	fails := w.script == nil && !slices.ContainsFunc(commits, other) && w.r.IntN(3) == 0
	w.storeFailed = w.storeFailed || fails
	return fails
}

// BlockIfLost implements [jobs.Scheduler]. Some leases end during an outage.
func (w *world) BlockIfLost(leaseclient.Ref) bool {
	w.leaseBlocked = w.r.IntN(5) == 0
	return w.leaseBlocked
}

// checkRefusal fails if an outage of the lease store costs a message without a confirm, although its lease lasts.
func (w *world) checkRefusal(v fence.WriteResult) {
	if v.Code == outageCode && !w.leaseBlocked && !w.l.session.BrokerLost() {
		w.fail("a message is given up without its lease")
	}
	w.leaseBlocked = false
}

// checkUndecided fails if a document could have passed a message that is in a Begin.
func (w *world) checkUndecided(l *modelMessage) {
	if l.fireAndForget != nil && !slices.Contains(w.l.intake.undecidedMessages(), l.fireAndForget) {
		w.fail("a document may have overtaken %s", l)
	}
}

// ShouldDiscard implements [jobs.Scheduler]. No letter names a lease.
func (noResults) ShouldDiscard(string) (leaseclient.Ref, bool) { return leaseclient.Ref{}, false }
