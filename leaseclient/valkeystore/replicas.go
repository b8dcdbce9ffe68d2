package valkeystore

import (
	"context"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// replicas counts the replicas of the reachable primary that has the fewest to spare.
func (s *Store) replicas(ctx context.Context, client valkey.Client) (fewest leaseclient.Replicas) {
	nodes := map[string]valkey.Client{"": client}
	if client.Mode() == valkey.ClientModeCluster {
		nodes = client.Nodes()
	}
	for _, node := range nodes {
		info, err := serverInfo(ctx, node)
		if err != nil || info["role"] != "master" {
			continue
		}
		if r := s.replicasOf(info); r.Needed > 0 && (fewest.Needed == 0 || r.InSync < fewest.InSync) {
			fewest = r
		}
	}
	return fewest
}

// replicasOf reads the INFO of a primary, as lacks_replicas does in scripts.
func (s *Store) replicasOf(info map[string]string) leaseclient.Replicas {
	r := leaseclient.Replicas{Needed: s.opts.MinReplicas}
	// INFO shows that min-replicas-to-write is set, but not its value.
	if _, demanded := info["min_slaves_good_slaves"]; demanded {
		r.Needed = max(r.Needed, 1)
	}
	for name, about := range info {
		online := strings.HasPrefix(name, "slave") && strings.Contains(about, "state=online")
		if online && time.Duration(statistic(about, "lag"))*time.Second < replicaLag {
			r.InSync++
		}
	}
	return r
}
