package valkeystore

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// replicas returns how many replicas are in sync and how many are required. In a cluster, it
// reports on the reachable primary with the fewest spare replicas.
func (s *Store) replicas(ctx context.Context, client valkey.Client) (fewest leaseclient.Replicas) {
	nodes := map[string]valkey.Client{"": client}
	if client.Mode() == valkey.ClientModeCluster {
		nodes = client.Nodes()
	}
	var mayNeedMore, partial bool
	var majority int
	for _, node := range nodes {
		info, err := serverInfo(ctx, node)
		partial = partial || err != nil
		if info["role"] != "master" {
			continue
		}
		r := s.replicasOf(ctx, node, info)
		mayNeedMore = mayNeedMore || r.MayNeedMore
		if m := majorityReplicas(1 + r.InSync); r.InSync > 1 && r.Needed < m && !r.MayNeedMore {
			majority = max(majority, m)
		}
		if r.Needed > 0 && (fewest.Needed == 0 || r.InSync-r.Needed < fewest.InSync-fewest.Needed) {
			fewest = r
		}
	}
	fewest.MayNeedMore, fewest.Partial, fewest.Majority = mayNeedMore, partial, majority
	return fewest
}

// replicasOf counts a primary's in-sync and required replicas from its INFO fields. It uses the
// same definition of "in sync" as the Lua function lacks_replicas.
func (s *Store) replicasOf(ctx context.Context, primary valkey.Client, info map[string]string) leaseclient.Replicas {
	r := leaseclient.Replicas{Needed: s.requiredReplicas()}
	// INFO shows whether min-replicas-to-write is set, but not its value. Try CONFIG GET, which can
	// fail because the user in the shipped ACL file isn't allowed to run it.
	if _, demanded := info["min_slaves_good_slaves"]; demanded {
		const setting = "min-replicas-to-write"
		values, _ := primary.Do(ctx, primary.B().ConfigGet().Parameter(setting).Build()).AsStrMap()
		demand, err := strconv.Atoi(values[setting])
		r.Needed, r.MayNeedMore = max(r.Needed, demand, 1), err != nil
	}
	for name, about := range info {
		online := strings.HasPrefix(name, "slave") && strings.Contains(about, "state=online")
		if online && time.Duration(statistic(about, "lag"))*time.Second < replicaLag {
			r.InSync++
		}
	}
	return r
}
