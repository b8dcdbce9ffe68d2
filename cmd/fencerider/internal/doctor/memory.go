package doctor

import (
	"context"
	"fmt"
)

// nearlyFull is the fraction of the lease store's memory limit at which doctor starts to warn. It
// matches the threshold of the FenceriderStoreNearlyFull alert.
const nearlyFull = 0.8

// checkMemory checks how close the lease store is to its memory limit.
func checkMemory(ctx context.Context, store Store) Finding {
	const check, mib = "lease store: memory", 1 << 20
	m, err := store.Memory(ctx)
	if err != nil || m.Limit == 0 {
		return newFinding(check, NotChecked, "Valkey does not report a memory limit", "set maxmemory in Valkey's configuration")
	}
	limit := "maxmemory"
	if m.Unbounded {
		limit = "the host's total memory; maxmemory is not set"
	}
	found := fmt.Sprintf("%.0f %% full: %.1f of %.1f MiB (%s)", 100*m.Share(), float64(m.Used)/mib, float64(m.Limit)/mib, limit)
	if m.Share() >= nearlyFull {
		return newFinding(check, Warning, found,
			"give Valkey more memory, because a full lease store refuses all new leases and writes; see docs/sizing.md")
	}
	return okFinding(check, "%s", found)
}
