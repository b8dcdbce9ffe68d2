package rabbit

import (
	"strings"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// resolveWithLeaseID is the part of resolveWithJob that handles messages with a lease ID. The state
// of that lease's attempt alone determines what happens to a retry message or reply:
//
//   - If the attempt is still at the worker, the message is committed under the lease.
//   - If the job will be retried, the message is discarded, or else checked against the policy's
//     rules, which require the lease that it carries.
//   - If the attempt has been acknowledged, the message passes, because the attempt isn't stale and
//     no other attempt would send the message.
//
// Any other fenced message from an acknowledged attempt, such as an event, is submitted under the
// released lease, which the store refuses. If the message was merely overtaken by its job's
// acknowledgement, [batch.retryUnderNewLease] then resubmits it.
func (r *resolver) resolveWithLeaseID(p *settle.Message, transacted bool) (adm admission, ok bool) {
	sender := r.senderOf(p)
	if sender == nil || !sender.WithJob {
		return r.resolveLeaseMismatch(p, transacted)
	}
	disposition := r.server.attempts.DispositionWithLeaseID(sender)
	if disposition == runs.Passes && r.mayBeResult(p, sender) {
		return r.commitOf(p, sender.Ref, directivesOf(p)), true
	}
	return r.admitByDisposition(p, sender, disposition, transacted)
}

// resolveLeaseMismatch fences a message whose lease ID doesn't match its content: the message looks
// like the retry message or reply of a job that has a different lease. The sender may be an earlier
// attempt that the sidecar has forgotten, or a job that acquired its own lease. ok is false if the
// policy's rules apply instead.
func (r *resolver) resolveLeaseMismatch(p *settle.Message, transacted bool) (adm admission, ok bool) {
	w := directivesOf(p)
	if r.server.attempts.Knows(w.lease) && (r.rulesFence(p) || r.rulesPass(p)) {
		return adm, false
	}
	withoutID := attemptMessageOf(p)
	withoutID.LeaseID = ""
	sender := r.server.attempts.Find(withoutID, r.opts.Policy(), fence.RestrictionOf(r.leases()))
	switch {
	case sender == nil || !sender.WithJob:
		return adm, false
	case sender.ArrivedWithLeaseID(w.lease) && !r.requiresLeaseID(p):
		return r.admitByDisposition(p, sender, r.server.attempts.Disposition(sender), transacted)
	case r.rulesFence(p):
		return adm, false
	}
	ref, err := fence.Choose(r.leases(), policy.Decision{Verdict: policy.SingleLease}, w.lease)
	if err != nil {
		return admission{err: err}, true
	}
	return r.commitOf(p, ref, w), true
}

// rulesFence reports whether the policy's rules require a lease for a message.
func (r *resolver) rulesFence(p *settle.Message) bool {
	d, err := r.askPolicy(p)
	return err == nil && d.Verdict != policy.Pass && d.Verdict != policy.Off && d.Verdict != policy.Deny
}

// hasStaleLeaseID reports whether a message carries the lease ID of a stale attempt: one that has
// lost its lease or been replaced by a retry.
func (t *connParams) hasStaleLeaseID(p *settle.Message) bool {
	leaseID := directivesOf(p).lease
	return leaseID != "" && t.leases().AttemptStateOf(leaseID) == fence.StaleAttempt
}

// warnOfWrongHeader logs a warning if a message carries its lease ID in a header other than
// [fence.HeaderLease]. It doesn't warn if the job's token header is present too, because the worker
// has then simply copied all of the job's headers. Messages that use the correct header are
// reported to [Options.LeaseIDWatch].
func (t *connParams) warnOfWrongHeader(p *settle.Message) {
	var wrong string
	var hasLeaseID, copied bool
	p.Props.Headers(func(f wire.Field) {
		switch {
		case f.Key == fence.HeaderLease:
			hasLeaseID = true
		case f.Key == jobs.HeaderJobToken:
			copied = true
		case strings.EqualFold(f.Key, fence.HeaderLease), strings.EqualFold(f.Key, fence.HTTPHeaderLease):
			wrong = f.Key
		case f.Key == jobs.HeaderJobLease && wrong == "":
			wrong = f.Key
		}
	})
	if hasLeaseID {
		t.opts.LeaseIDWatch.RecordMessageWithID()
	}
	if wrong == "" || hasLeaseID || copied && wrong == jobs.HeaderJobLease {
		return
	}
	t.server.wrongHeader.Do(func() {
		t.log.Warn("ignored a message's lease ID because it is in the wrong header; "+
			"send it in x-fencerider-lease", zap.String("header", wrong))
	})
}
