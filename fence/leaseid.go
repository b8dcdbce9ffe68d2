package fence

import (
	"errors"
	"fmt"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// No client library can guarantee that all the work of a stale attempt has stopped. If a leftover
// thread or subprocess writes without a lease ID, its write looks like a write of the key's next
// job. With "unnamed: deny" in the policy, the sidecar doesn't guess: it refuses every write
// without a lease ID, regardless of which jobs the worker is running.

// ErrMissingLeaseID means that a write has no lease ID even though its policy rule requires one
// ("unnamed: deny"). It is wrapped in a policy_denied error.
var ErrMissingLeaseID = errors.New("the write has no lease ID")

// ErrJobHasNoLease is the variant of [ErrMissingLeaseID] for a write whose job runs without a
// lease, and so has no lease ID to send.
var ErrJobHasNoLease = fmt.Errorf("%w, because its job is running without a lease", ErrMissingLeaseID)

// RequireLeaseID returns a policy_denied error if the write's policy rule requires a lease ID and
// the write has none. header is the name of the lease ID header, and leaseID is its value. The jobs
// that the worker is running affect only how the refusal is explained.
func RequireLeaseID(l Leases, d policy.Decision, leaseID, header string) error {
	if !d.LacksRequiredLeaseID(leaseID) {
		return nil
	}
	demand := "the write has no lease ID, which " + d.LeaseIDRequiredBy + " requires"
	sendHeader := "; send the lease ID in the header " + header
	err := &leaseclient.Error{
		Code:   leaseclient.CodePolicyDenied,
		Op:     "choose lease",
		Err:    ErrMissingLeaseID,
		Detail: demand + sendHeader,
	}

	// Mention a job without a lease only for an unrestricted worker. If several workers share the
	// sidecar, that job may belong to another worker.
	if h := l.WorkerJobs(d.Identity); h.UnleasedReason != "" && RestrictionOf(l) == nil {
		lack := "a job at the worker has no lease (" + h.UnleasedReason + ")"
		if mayBeFromLeasedJob(d, h) {
			err.Detail += ", unless the write comes from another job: " + lack
		} else {
			err.Err = ErrJobHasNoLease
			err.Detail = demand + ": " + lack
		}
	}
	return withRef(err, leaseclient.Ref{Identity: d.Identity})
}

// mayBeFromLeasedJob reports whether a write without a lease ID could have come from a job that was
// given a lease, in which case the job only failed to send the ID.
func mayBeFromLeasedJob(d policy.Decision, h policy.WorkerJobs) bool {
	if d.Verdict == policy.Fenced {
		return h.HasKey
	}
	return h.Leased || h.Stale
}

// HintForMissingLeaseID returns policy advice, as [Hint] does, for a write that was refused with
// [ErrMissingLeaseID]. The advice is what the write would get if the rule didn't say "unnamed:
// deny". It leaves out any suggested policy change that weakens fencing, because the write would be
// refused even with that change.
func HintForMissingLeaseID(l Leases, p *policy.Policy, d policy.Decision, creates bool) policy.Hint {
	h := l.WorkerJobs(d.Identity)
	h.Unleased = h.Unleased && RestrictionOf(l) == nil
	refusal := &leaseclient.Error{Code: leaseclient.CodePolicyDenied}
	switch {
	case d.Verdict == policy.Deny: // the rule found no key in the write
	case mayBeFromLeasedJob(d, h):
		return policy.Hint{} // only the lease ID is missing
	case d.Verdict == policy.Fenced:
		refusal.Code = leaseclient.CodeLost
	}
	hint := p.Hint(d, refusal, h, creates)
	if hint.Risk != "" && !h.Unleased {
		return policy.Hint{} // the write may come from a stale attempt, which the rule is meant to refuse
	}
	if hint.Risk != "" {
		return policy.Hint{Change: hint.Advice}
	}
	return hint
}

// LacksLeaseID reports whether "unnamed: deny" would refuse a write: the write matches a rule that
// requires a lease, but carries no lease ID. d and err are the results of evaluating the policy for
// the write.
func LacksLeaseID(d policy.Decision, err error, leaseID string) bool {
	_, lacksKey := errors.AsType[*policy.ResolveError](err)
	fenced := lacksKey || !d.Unfenced() && d.Verdict != policy.Deny
	return fenced && d.LacksLeaseID(leaseID)
}
