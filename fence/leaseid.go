package fence

import (
	"errors"
	"fmt"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// No library can prove that all work of a lost run has ended. A thread or a tool that goes on, and names no lease, looks like
// the key's next job. Under "unnamed: deny" the sidecar does not guess: it refuses such a write whichever jobs the worker has.

// ErrMissingLeaseID says that a write names no lease, although its rule has "unnamed: deny". It comes with policy_denied.
var ErrMissingLeaseID = errors.New("the write names no lease")

// ErrJobHasNoLease is [ErrMissingLeaseID] for the write of a job that has no lease, and so cannot name one.
var ErrJobHasNoLease = fmt.Errorf("%w, and its job has none", ErrMissingLeaseID)

// RequireLeaseID returns the refusal of a write that lacks the name which its rule demands. named is the value of the write's
// header, and header is its name. The jobs in hand change only the text of the refusal.
func RequireLeaseID(l Leases, d policy.Decision, leaseID, header string) error {
	if !d.LacksRequiredLeaseID(leaseID) {
		return nil
	}
	demand := "the write names no lease, which " + d.LeaseIDRequiredBy + " demands"
	sendHeader := "; send the id of its lease in the header " + header
	err := &leaseclient.Error{
		Code:   leaseclient.CodePolicyDenied,
		Op:     "choose lease",
		Err:    ErrMissingLeaseID,
		Detail: demand + sendHeader,
	}

	// Where several workers share the sidecar, a job without a lease may be another worker's.
	if h := l.WorkerJobs(d.Identity); h.UnleasedReason != "" && RestrictionOf(l) == nil {
		lack := "a job in hand has got no lease (" + h.UnleasedReason + ")"
		if mayBeFromLeasedJob(d, h) {
			err.Detail += ", unless the write is that of another job: " + lack
		} else {
			err.Err = ErrJobHasNoLease
			err.Detail = demand + ": " + lack
		}
	}
	return withRef(err, leaseclient.Ref{Identity: d.Identity})
}

// mayBeFromLeasedJob reports whether a write could pass if a job with a lease had named that lease.
func mayBeFromLeasedJob(d policy.Decision, h policy.WorkerJobs) bool {
	if d.Verdict == policy.Fenced {
		return h.HasKey
	}
	return h.Leased || h.Stale
}

// HintForMissingLeaseID is [Hint] for [ErrMissingLeaseID]: the advice that the write would get without "unnamed: deny", apart from a line
// that weakens the fence. Such a line would not let the write pass.
func HintForMissingLeaseID(l Leases, p *policy.Policy, d policy.Decision, creates bool) policy.Hint {
	h := l.WorkerJobs(d.Identity)
	h.Unleased = h.Unleased && RestrictionOf(l) == nil
	refusal := &leaseclient.Error{Code: leaseclient.CodePolicyDenied}
	switch {
	case d.Verdict == policy.Deny: // the rule has found no key
	case mayBeFromLeasedJob(d, h):
		return policy.Hint{} // only the name is missing
	case d.Verdict == policy.Fenced:
		refusal.Code = leaseclient.CodeLost
	}
	hint := p.Hint(d, refusal, h, creates)
	if hint.Risk != "" && !h.Unleased {
		return policy.Hint{} // the write may be that of a lost run, which the rule exists to refuse
	}
	if hint.Risk != "" {
		return policy.Hint{Change: hint.Advice}
	}
	return hint
}

// LacksLeaseID reports whether a write counts as one that "unnamed: deny" would refuse: a rule for a lease matches it, and it names
// none. d and err are the policy's.
func LacksLeaseID(d policy.Decision, err error, leaseID string) bool {
	_, lacksKey := errors.AsType[*policy.ResolveError](err)
	fenced := lacksKey || !d.Unfenced() && d.Verdict != policy.Deny
	return fenced && d.LacksLeaseID(leaseID)
}
