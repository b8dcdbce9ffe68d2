package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// checkShards checks that no shard of the namespace is lost. The check of the namespace covers the first shard, and a
// store that cannot be reached.
func checkShards(ctx context.Context, o Options) []Finding {
	const check = "lease store: shards"
	if o.Store == nil {
		return nil
	}
	states, err := o.Store.Survey(ctx, 1)
	if err != nil && o.Store.Ready(ctx) == nil {
		return []Finding{newFinding(check, Warning, "a node does not answer, and the targets of its shards wait",
			"bring the node back, or promote its replica")}
	}
	unverified := func(st leaseclient.ShardState) bool { return st.Unproved }
	if err != nil || states[0].State != "ready" || slices.ContainsFunc(states, unverified) {
		return nil
	}
	all := len(states)
	lost := slices.DeleteFunc(states, func(st leaseclient.ShardState) bool { return st.State == "ready" })
	if len(lost) == 0 {
		return []Finding{okFinding(check, "all %d are open", all)}
	}
	found := fmt.Sprintf("%d of %d are not open, and their targets are refused: shard %d is %s", len(lost), all, lost[0].Shard, lost[0].State)
	return []Finding{newFinding(check, Failed, found, "run `fencerider recover --reason data-loss`")}
}

// checkReservations checks that the registry has the reservations of the lease store. Other checks cover both servers.
func checkReservations(ctx context.Context, o Options) []Finding {
	const check = "registry: reservations"
	if o.Store == nil || o.Registry.URL == nil {
		return nil
	}
	switch err := o.Store.CheckReservations(ctx); {
	case errors.Is(err, leaseclient.ErrRegistryBehind):
		return []Finding{newFinding(check, Failed, err.Error()+"; a restart of the lease store would close the namespace",
			"a running sidecar writes them again within a minute, if it may write the registry; otherwise run `fencerider recover --reason data-loss`")}
	case err != nil:
		return nil
	}
	return []Finding{okFinding(check, "none is lost")}
}
