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
	found := fmt.Sprintf("%d in sync, %d needed", r.InSync, r.Needed)
	switch {
	case r.Needed == 0 || r.InSync < r.Needed:
		return nil
	case r.InSync == r.Needed:
		return []Finding{newFinding(check, Warning, found+": the loss of one replica, or a failover, stops all work until the node is back",
			"add a replica; a primary with two replicas and FENCERIDER_VALKEY_MIN_REPLICAS=1 survives the loss of a node: docs/recovery.md#clusters")}
	case r.MayNeedMore:
		return []Finding{newFinding(check, NotChecked,
			fmt.Sprintf("%d in sync; how many the server's min-replicas-to-write demands is not known, since the store's user cannot read it", r.InSync),
			fmt.Sprintf("as an administrator, run CONFIG GET min-replicas-to-write: with %d, the loss of one replica stops all work", r.InSync))}
	case r.Partial:
		return []Finding{newFinding(check, NotChecked, found+" on the nodes that answer; another node does not", "bring the node back, and run doctor again")}
	}
	return []Finding{okFinding(check, "%s", found)}
}
