package diagnose

import (
	"errors"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// storeProblems maps the lease store's sentinel errors to their causes and remedies. The first
// matching entry is used.
var storeProblems = []struct {
	err error
	Problem
}{
	{leaseclient.ErrNotMade, Problem{
		"the namespace does not exist in the lease store",
		"if the lease store has lost its data, run `fencerider recover --reason data-loss`; " +
			"run `fencerider init` only for a new deployment",
	}},
	{leaseclient.ErrForgotten, Problem{"the lease store has lost a shard's data, " +
		"so requests for that shard's keys are refused", "run `fencerider recover --reason data-loss`"}},
	{leaseclient.ErrUnproved, Problem{
		"jobs and writes are blocked because the lease store has restarted or failed over, and FENCERIDER_REGISTRY is off",
		"run `fencerider recover --reason restart`; with FENCERIDER_REGISTRY=trust-store, restarts need no recovery",
	}},
	{leaseclient.ErrRegistryBehind, Problem{
		leaseclient.ErrRegistryBehind.Error(),
		"give the sidecar's user write access to the registry database, so that the sidecar can restore the reservations; " +
			"otherwise run `fencerider recover --reason data-loss`",
	}},
	{leaseclient.ErrStarIntelCluster, Problem{
		"locks cannot be shared with StarIntel on a Valkey Cluster",
		"use a single server or Sentinel for both, or unset FENCERIDER_STARINTEL_PREFIX",
	}},
	{leaseclient.ErrStarIntelRights, Problem{
		"the sidecar's Valkey user lacks permission to read and write StarIntel's keys",
		"configure the Valkey user as in deploy/valkey/users-starintel.acl, substituting your key prefix if it differs",
	}},
	{leaseclient.ErrNoWaitAOF, Problem{
		"no lease can be acquired: the server does not support WAITAOF, or the sidecar's Valkey user is not allowed to run it",
		"use Valkey 8.0 or later, and configure the user as in deploy/valkey/users.acl",
	}},
	{leaseclient.ErrNoWait, Problem{leaseclient.ErrNoWait.Error(),
		"allow the sidecar's Valkey user to run WAIT and INFO, or use a different Valkey service; " +
			"see docs/high-availability.md#run-three-nodes-of-each-server"}},
	{leaseclient.ErrNeedsUpgrade, Problem{leaseclient.ErrNeedsUpgrade.Error(), "run `fencerider upgrade`"}},
	{leaseclient.ErrReplicas, Problem{
		"writes are refused because a Valkey primary has fewer replicas than FENCERIDER_VALKEY_MIN_REPLICAS or " +
			"min-replicas-to-write requires",
		"bring a replica back online; the default with Sentinel requires a majority of the nodes, so if you removed " +
			"half or more of them permanently, set FENCERIDER_VALKEY_MIN_REPLICAS; " +
			"see docs/high-availability.md#choose-how-many-replicas-to-require",
	}},
	{leaseclient.ErrVolatile, Problem{
		"the lease store is configured so that it can lose or evict acknowledged writes",
		"set appendonly yes, appendfsync always and maxmemory-policy noeviction, as in deploy/valkey/valkey.conf; " +
			"a managed Valkey needs noeviction and FENCERIDER_VALKEY_DURABILITY=replicas",
	}},
}

// explainStore explains an error with which the lease store refused a request. It returns false for
// any other error.
func (s Server) explainStore(err error) (Problem, bool) {
	if cause, remedy := valkeystore.ExplainRefusal(err); cause != "" {
		if strings.Contains(cause, "password") {
			remedy += s.PasswordHint
		}
		return Problem{cause, remedy}, true
	}
	for _, known := range storeProblems {
		if errors.Is(err, known.err) {
			return known.Problem, true
		}
	}
	return Problem{}, false
}
