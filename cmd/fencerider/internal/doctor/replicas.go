package doctor

import (
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

const replicasPage = "docs/high-availability.md#choose-how-many-replicas-to-require"

// checkReplicas warns if losing one Valkey replica would leave fewer replicas than writes require,
// or if writes require so few that a partition can leave two primaries. If there are too few
// already, it only adds the numbers, because the namespace check in [checkStore] fails.
func checkReplicas(r leaseclient.Replicas) []Finding {
	const check = "lease store: replicas"
	found := fmt.Sprintf("replicas in sync: %d, required: %d", r.InSync, r.Needed)
	switch {
	case r.InSync < r.Needed:
		return []Finding{newFinding(check, Warning, found, "bring the missing replicas back online; see "+replicasPage)}
	case r.Majority > 0:
		return []Finding{newFinding(check, Warning,
			"a primary does not need a majority of its nodes, so after a failover two primaries could grant the same lease",
			fmt.Sprintf("if a replica can be promoted, set FENCERIDER_VALKEY_MIN_REPLICAS=%d; see %s", r.Majority, replicasPage))}
	case r.Needed == 0:
		return nil
	case r.InSync == r.Needed:
		return []Finding{newFinding(check, Warning,
			found+"; losing one replica, or a failover, would stop all work until the node is back",
			"add a replica; a primary with two replicas and FENCERIDER_VALKEY_MIN_REPLICAS=1 survives the loss of a node; "+
				"see docs/high-availability.md#run-three-nodes-of-each-server")}
	case r.MayNeedMore:
		return []Finding{newFinding(check, NotChecked,
			fmt.Sprintf("replicas in sync: %d; the required number is unknown, "+
				"because the sidecar's Valkey user cannot read min-replicas-to-write", r.InSync),
			fmt.Sprintf("as an administrator, run CONFIG GET min-replicas-to-write; if the value is %d, "+
				"losing one replica would stop all work", r.InSync))}
	case r.Partial:
		return []Finding{newFinding(check, NotChecked,
			found+" on the nodes that responded, but at least one Valkey node did not respond",
			"bring the node back online, and run doctor again")}
	}
	return []Finding{okFinding(check, "%s", found)}
}
