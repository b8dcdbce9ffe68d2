package doctor

import (
	"context"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/roster"
)

// NoStarIntelPrefix is the warning for a policy that uses adopt while FENCERIDER_STARINTEL_PREFIX
// isn't set.
const NoStarIntelPrefix = "FENCERIDER_STARINTEL_PREFIX is not set, so each job gets a separate lease instead of adopting StarIntel's, " +
	"and writes that carry StarIntel's lease ID are refused"

// checkPolicy reports the writes that the policy allows without a lease, and checks that the
// running sidecars use the same policy. If doctor has no policy file, it checks the running
// sidecars before reporting that there is no policy, because they may have been started with
// --policy.
func checkPolicy(ctx context.Context, o Options) []Finding {
	const nameIt = "run doctor with the sidecar's --policy FILE, or set FENCERIDER_POLICY_FILE for both doctor and the sidecar"
	inForce, known := policiesInForce(ctx, o.Store)
	switch {
	case o.HasPolicy:
	case len(inForce) > 0:
		return []Finding{newFinding("policy", NotChecked,
			"a running sidecar has a policy, but doctor was not given the policy file", nameIt)}
	case !known:
		return []Finding{newFinding("policy", NotChecked,
			"doctor was not given a policy file, and cannot tell whether the sidecars use a policy", nameIt)}
	default:
		return []Finding{okFinding("policy", "no policy is configured, so every write needs the sidecar's single lease")}
	}
	var out []Finding
	for _, u := range o.Policy.Unprotected() {
		out = append(out, optionalWarning("policy: "+u,
			"is allowed without a lease, so it is not fenced", "no action is needed if this is intentional"))
	}
	if len(out) == 0 {
		out = append(out, okFinding("policy", "everything that the policy lists is fenced"))
	}
	if adopting := o.Policy.RulesWithAdopt(); adopting != nil && o.StarIntelPrefix == "" {
		out = append(out, newFinding("policy: adopt in "+strings.Join(adopting, ", "), Warning, NoStarIntelPrefix,
			"set FENCERIDER_STARINTEL_PREFIX to StarIntel's key prefix for every sidecar and command, or remove adopt from the policy"))
	}
	if len(inForce) > 0 && !slices.Contains(inForce, o.Policy.Digest()) {
		out = append(out, newFinding("policy in force", NotChecked,
			"the policy that the running sidecars have loaded differs from this file",
			"if you have changed the policy file, run `fencerider reload`"))
	}
	return out
}

// policiesInForce returns the digests of the policies that the running sidecars have loaded. known
// is false if the list of sidecars may be incomplete.
func policiesInForce(ctx context.Context, store Store) (digests []string, known bool) {
	if store == nil {
		return nil, false
	}
	list, err := roster.Read(ctx, store)
	for _, s := range list.Sidecars {
		if s.Policy != "" {
			digests = append(digests, s.Policy)
		}
	}
	return digests, err == nil && !list.Incomplete && list.WithoutReport == 0
}
