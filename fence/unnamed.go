package fence

import (
	"errors"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// No library can prove that all work of a lost run has ended. A thread or a tool that goes on, and names no lease, looks like
// the key's next job. Under "unnamed: deny" the sidecar does not guess: it refuses such a write before it looks at any job.

// ErrUnnamed says that a write names no lease, although its rule has "unnamed: deny". It comes with policy_denied.
var ErrUnnamed = errors.New("the write names no lease")

// RequireName returns the refusal of a write that lacks the name which its rule demands. named is the value of the write's
// header, and header is its name.
func RequireName(d policy.Decision, named, header string) error {
	if !d.LacksName(named) {
		return nil
	}
	err := &leaseclient.Error{
		Code: leaseclient.CodePolicyDenied, Op: "choose lease", Err: ErrUnnamed,
		Detail: "the write names no lease, which " + d.NameDemandedBy + " demands; send the id of its lease in the header " + header,
	}
	return withRef(err, leaseclient.Ref{Identity: d.Identity})
}

// IsUnnamed reports whether a write counts as one that "unnamed: deny" would refuse: a rule for a lease matches it, and it names
// none. d and err are the policy's.
func IsUnnamed(d policy.Decision, err error, named string) bool {
	_, lacksKey := errors.AsType[*policy.ResolveError](err)
	fenced := lacksKey || !d.Unfenced() && d.Verdict != policy.Deny
	return fenced && d.Unnamed(named)
}
