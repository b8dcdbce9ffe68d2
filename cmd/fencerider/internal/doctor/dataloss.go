package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// checkShards checks that the lease store hasn't lost any shard of the namespace. It reports
// nothing if the store is unreachable or the first shard isn't ready, because [checkStore] reports
// those cases.
func checkShards(ctx context.Context, o Options) []Finding {
	const check = "lease store: shards"
	if o.Store == nil {
		return nil
	}
	states, err := o.Store.Survey(ctx, 1)
	if err != nil && o.Store.Ready(ctx) == nil {
		return []Finding{newFinding(check, Warning, "a Valkey node is not responding, so the keys in its shards are blocked",
			"bring the node back online, or promote its replica")}
	}
	unverified := func(st leaseclient.ShardState) bool { return st.Unproved }
	if err != nil || states[0].State != "ready" || slices.ContainsFunc(states, unverified) {
		return nil
	}
	all := len(states)
	lost := slices.DeleteFunc(states, func(st leaseclient.ShardState) bool { return st.State == "ready" })
	if len(lost) == 0 {
		return []Finding{okFinding(check, "all %d shards are open", all)}
	}
	found := fmt.Sprintf("%d of %d shards are not open, so requests for their keys are refused: "+
		"shard %d is %s", len(lost), all, lost[0].Shard, lost[0].State)
	return []Finding{newFinding(check, Failed, found, "run `fencerider recover --reason data-loss`")}
}

// checkReservations checks that the registry hasn't lost any reservations that the lease store
// relies on. A reservation records which fencing tokens may have been used. Other errors are
// ignored, because the registry and the lease store have checks of their own.
func checkReservations(ctx context.Context, o Options) []Finding {
	const check = "registry: reservations"
	if o.Store == nil || o.Registry.URL == nil {
		return nil
	}
	switch err := o.Store.CheckReservations(ctx); {
	case errors.Is(err, leaseclient.ErrRegistryBehind):
		return []Finding{newFinding(check, Failed, err.Error()+"; a restart of the lease store would close the namespace",
			"a running sidecar restores the reservations within a minute if it has write access to the registry; "+
				"otherwise run `fencerider recover --reason data-loss`")}
	case err != nil:
		return nil
	}
	return []Finding{okFinding(check, "no fencing token reservations are missing")}
}
