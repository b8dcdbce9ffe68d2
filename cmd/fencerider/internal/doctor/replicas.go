package doctor

import (
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// checkReplicas warns if losing one Valkey replica would leave fewer replicas than writes require.
// If there are too few already, it reports nothing, because the namespace check in [checkStore]
// fails.
func checkReplicas(r leaseclient.Replicas) []Finding {
	const check = "lease store: replicas"
	found := fmt.Sprintf("replicas in sync: %d, required: %d", r.InSync, r.Needed)
	switch {
	case r.Needed == 0 || r.InSync < r.Needed:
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
