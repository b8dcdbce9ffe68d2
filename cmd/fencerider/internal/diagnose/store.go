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
		"the namespace is not made",
		"the store has no data of the namespace: after a loss, run `fencerider recover --reason data-loss`; only for a new deployment run `fencerider init`",
	}},
	{leaseclient.ErrForgotten, Problem{"the lease store has lost a shard, and its targets are refused", "run `fencerider recover --reason data-loss`"}},
	{leaseclient.ErrUnproved, Problem{
		"no job starts and no write is accepted: the lease store has restarted or failed over, and FENCERIDER_REGISTRY is off",
		"run `fencerider recover --reason restart`; FENCERIDER_REGISTRY=trust-store needs no recovery",
	}},
	{leaseclient.ErrRegistryBehind, Problem{
		leaseclient.ErrRegistryBehind.Error(),
		"let the sidecar's user write the registry, so that the sidecar restores it; otherwise run `fencerider recover --reason data-loss`",
	}},
	{leaseclient.ErrStarIntelCluster, Problem{
		"locks cannot be shared with StarIntel on a Valkey Cluster",
		"use a single server or Sentinel for both, or leave FENCERIDER_STARINTEL_PREFIX out",
	}},
	{leaseclient.ErrStarIntelRights, Problem{
		"the lease store's user may not read and write StarIntel's keys",
		"give Valkey the user of deploy/valkey/users-starintel.acl, with your prefix if it is another one",
	}},
	{leaseclient.ErrNoWaitAOF, Problem{
		"no lease can be acquired: the server has no command WAITAOF, or its user may not run it",
		"use Valkey 8.0 or later, and the user of deploy/valkey/users.acl",
	}},
	{leaseclient.ErrNoWait, Problem{leaseclient.ErrNoWait.Error(), "allow its user WAIT and INFO, or choose another service: docs/recovery.md#clusters"}},
	{leaseclient.ErrNeedsUpgrade, Problem{leaseclient.ErrNeedsUpgrade.Error(), "run `fencerider upgrade`"}},
	{leaseclient.ErrReplicas, Problem{
		"no write is accepted: a primary has fewer replicas than FENCERIDER_VALKEY_MIN_REPLICAS or its min-replicas-to-write demands",
		"bring a replica back; a primary with two replicas and the value 1 survives the loss of a node: docs/recovery.md#clusters",
	}},
	{leaseclient.ErrVolatile, Problem{
		"the lease store may forget or evict what it acknowledged",
		"set appendonly yes, appendfsync always and maxmemory-policy noeviction: deploy/valkey/valkey.conf; " +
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
