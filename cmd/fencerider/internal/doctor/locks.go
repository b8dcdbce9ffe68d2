package doctor

import (
	"context"
	"fmt"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// maxLocks limits how many blocked locks are reported individually.
const maxLocks = 20

// checkLocks reports the locks in the namespace that can't accept writes, and the cause for each.
func checkLocks(ctx context.Context, s Store) []Finding {
	var out []Finding
	shards, err := s.Shards(ctx)
	for _, find := range []func(context.Context, Store, int) ([]Finding, error){overdueLocks, fullQuarantines} {
		for shard := 0; err == nil && shard < shards; shard++ {
			var found []Finding
			found, err = find(ctx, s, shard)
			out = append(out, found...)
		}
	}
	if n := len(out); n > maxLocks {
		out = append(out[:maxLocks], newFinding("locks", Worst(out), fmt.Sprintf("%d more locks are blocked", n-maxLocks),
			"run `fencerider log list` and `fencerider quarantine list` to see all blocked locks"))
	}
	switch {
	case err != nil:
		return append(out, newFinding("locks", NotChecked, "not all locks could be read: "+string(leaseclient.CodeOf(err)), ""))
	case len(out) == 0:
		return []Finding{okFinding("locks", "no lock is blocked by an unfinished write or a full quarantine")}
	}
	return out
}

// overdueLocks reports the locks in a shard that are corrupt or have an overdue write. A lock's
// oldest accepted write is overdue if it is still unfinished after the arrival bound (the time that
// the write's own sidecar has to deliver it).
func overdueLocks(ctx context.Context, s Store, shard int) ([]Finding, error) {
	logs, total, err := s.Logged(ctx, shard)
	if err != nil || len(logs) == 0 {
		return nil, err
	}
	x, err := s.Examine(ctx)
	if err != nil {
		return nil, err
	}
	now := leaseclient.StoreTime(time.Now().Add(x.Offset).UnixMilli())
	var out []Finding
	if total > len(logs) {
		out = append(out, newFinding("locks", NotChecked,
			fmt.Sprintf("only %d of %d locks with unfinished writes in shard %d were read", len(logs), total, shard), ""))
	}
	for _, l := range logs {
		if l.Damage != "" {
			out = append(out, newFinding("lock "+l.LockKey, Warning,
				"the lock's data is corrupt, so its unfinished writes are stuck: "+l.Damage,
				"run `fencerider recover --reason damage`"))
			continue
		}
		if len(l.Entries) == 0 || l.Entries[0].NotAfter > now {
			continue
		}
		first, server := l.Entries[0], "RabbitMQ"
		if first.Kind == leaseclient.KindDocument {
			server = "CouchDB"
		}
		out = append(out, newFinding("lock of target "+l.Identity.TargetID, Warning,
			fmt.Sprintf("%s has %d unfinished writes; the oldest has waited %v for %s (%q)", l.LockKey, l.Total,
				now.Sub(first.AcceptedAt).Round(time.Second), server, first.Target),
			"a running sidecar finishes these writes once "+server+" accepts writes and the lease store is reachable; "+
				"to see the cause, run `fencerider status` on the sidecar that holds the lease"))
	}
	return out, nil
}

// fullQuarantines reports the locks in a shard whose quarantine is full. They refuse new writes
// until an operator retries or drops quarantined writes.
func fullQuarantines(ctx context.Context, s Store, shard int) ([]Finding, error) {
	keys, err := s.Aside(ctx, shard, "", leaseclient.MaxAside)
	var out []Finding
	if len(keys) == leaseclient.MaxAside {
		out = append(out, newFinding("locks", NotChecked, fmt.Sprintf("only the first %d quarantines of shard %d were read", len(keys), shard),
			"run `fencerider quarantine list` to see all quarantined writes"))
	}
	for i := 0; err == nil && i < len(keys); i++ {
		var quarantined []leaseclient.Entry
		if quarantined, err = s.Quarantined(ctx, keys[i]); len(quarantined) >= leaseclient.DefaultMaxQuarantined {
			out = append(out, newFinding("quarantine of target "+quarantined[0].Identity.TargetID, Failed,
				fmt.Sprintf("%s refuses new writes because its quarantine is full (%d writes)", keys[i], len(quarantined)),
				"free up space with `fencerider quarantine retry` or `fencerider quarantine drop`"))
		}
	}
	return out, err
}
