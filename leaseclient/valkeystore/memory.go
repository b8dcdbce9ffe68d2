package valkeystore

import (
	"context"
	"strconv"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// Memory returns the memory use of the server. In a cluster it reports the fullest
// reachable node.
func (s *Store) Memory(ctx context.Context) (leaseclient.Memory, error) {
	const op = "read memory"
	ctx, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	defer cancel()
	var fullest leaseclient.Memory
	client, err := s.connect(ctx)
	if err != nil {
		return fullest, unavailable(op, err)
	}
	nodes := map[string]valkey.Client{"": client}
	if client.Mode() == valkey.ClientModeCluster {
		nodes = client.Nodes()
	}
	for _, node := range nodes {
		var info map[string]string
		if info, err = serverInfo(ctx, node); err == nil && memoryOf(info).Share() >= fullest.Share() {
			fullest = memoryOf(info)
		}
	}
	if fullest.Used == 0 && err != nil {
		return fullest, unavailable(op, err)
	}
	return fullest, nil
}

// memoryOf extracts the memory usage and limit from the fields of an INFO reply. Values that the
// server doesn't report are zero.
func memoryOf(info map[string]string) leaseclient.Memory {
	figure := func(name string) int64 {
		n, _ := strconv.ParseInt(info[name], 10, 64)
		return n
	}
	m := leaseclient.Memory{Used: figure("used_memory"), Limit: figure("maxmemory")}
	if m.Limit == 0 {
		m.Limit, m.Unbounded = figure("total_system_memory"), true
	}
	return m
}
