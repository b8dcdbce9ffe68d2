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

// resolveWithLeaseID is resolveWithJob for a message that names a lease. That lease alone decides about a fenced message:
//
//	the run of that lease   its copy or reply
//	is in hand              is committed under the lease
//	runs again              is withheld, or left to the rules, which ask for the named lease
//	is acknowledged         passes, since that run is not lost, and no other run would send the message
//
// A fenced event of an acknowledged run is no copy. The store refuses its released lease, and only [batch.retryUnderNewLease] then saves a
// message that its own acknowledgement has overtaken.
func (r *resolver) resolveWithLeaseID(p *settle.Message, transacted bool) (adm admission, ok bool) {
	sender := r.senderOf(p)
	if sender == nil || !sender.WithJob {
		return r.resolveLeaseMismatch(p, transacted)
	}
	disposition := r.server.attempts.DispositionWithLeaseID(sender)
	if disposition == runs.Passes && r.rulesFence(p) && !sender.ContinuesJob(attemptMessageOf(p)) {
		return r.commitOf(p, sender.Ref, directivesOf(p)), true
	}
	return r.admitByDisposition(p, sender, disposition, transacted)
}

// resolveLeaseMismatch fences a message that names one lease, and looks like the copy or the reply of a job under another. An earlier
// run that the sidecar has forgotten may have sent it, or a job that has acquired a lease of its own. ok is false if the policy's
// rules decide.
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

// rulesFence reports whether the policy's rules ask for a lease for a message.
func (r *resolver) rulesFence(p *settle.Message) bool {
	d, err := r.askPolicy(p)
	return err == nil && d.Verdict != policy.Pass && d.Verdict != policy.Off && d.Verdict != policy.Deny
}

// hasStaleLeaseID reports whether a message names the lease of a run that is lost or was repeated.
func (t *connParams) hasStaleLeaseID(p *settle.Message) bool {
	leaseID := directivesOf(p).lease
	return leaseID != "" && t.leases().AttemptStateOf(leaseID) == fence.StaleAttempt
}

// warnOfWrongHeader logs a message whose lease is in another header than [fence.HeaderLease]. A message that also has the job's
// token is no mistake, since workers copy all headers of a job. A message with the right header is reported to
// [Options.LeaseIDWatch].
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
		t.log.Warn("a message has its lease in the wrong header, and so names none; use x-fencerider-lease", zap.String("header", wrong))
	})
}
