package roster

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/fence/redact"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxConcurrentReads bounds the shards that are read concurrently.
	maxConcurrentReads = 8
	// readTimeout bounds the reading of all shards, since a frozen node of a cluster never replies.
	readTimeout = 3 * time.Second
)

// Reader reads reports.
type Reader interface {
	Shards(ctx context.Context) (int, error)
	Reports(ctx context.Context, shard int) ([]leaseclient.Report, error)
	Report(ctx context.Context, process string) (leaseclient.Report, error)
	Watchers(ctx context.Context) (int, error)
}

// List has the running sidecars of a namespace.
type List struct {
	// Sidecars are ordered by host.
	Sidecars []Sidecar `json:"sidecars"`
	// Others counts the sidecars of other owners that are left out.
	Others int `json:"of_other_owners"`
	// WithoutReport counts the connected processes that write no report.
	WithoutReport int `json:"without_report"`
	// Incomplete is set when a part of the store has not replied. Silent is zero then.
	Incomplete bool `json:"incomplete"`
}

// Read lists the running sidecars. It fails only if no shard replies.
func Read(ctx context.Context, store Reader) (List, error) {
	list, err := readShards(ctx, store)
	if err != nil || list.Incomplete {
		return list, err
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	watchers, err := store.Watchers(ctx)
	list.WithoutReport, list.Incomplete = max(0, watchers-len(list.Sidecars)), err != nil
	return list, nil
}

// readShards is [Read] without the count of silent processes, which costs a message to every sidecar.
func readShards(ctx context.Context, store Reader) (List, error) {
	shards, err := store.Shards(ctx)
	if err != nil {
		return List{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	list, anyReplied := List{Sidecars: []Sidecar{}}, false
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(maxConcurrentReads)
	for shard := range shards {
		group.Go(func() error {
			reports, err := store.Reports(ctx, shard)
			mu.Lock()
			defer mu.Unlock()
			anyReplied = anyReplied || err == nil
			for _, r := range reports {
				if s, ok := decode(r); ok && s.Running {
					s.maskSecrets()
					list.Sidecars = append(list.Sidecars, s)
				}
			}
			return err
		})
	}
	if err = group.Wait(); !anyReplied {
		return List{}, err
	}
	list.Incomplete = err != nil
	slices.SortFunc(list.Sidecars, func(a, b Sidecar) int { return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.PID, b.PID)) })
	return list, nil
}

// maskSecrets masks the titles and errors of a report, which may come from an earlier release.
func (a *Activity) maskSecrets() {
	for i := range a.Items {
		a.Items[i].Job.Title = redact.StoredTitle(a.Items[i].Job.Title)
	}
	for i := range a.LatestLostResults {
		a.LatestLostResults[i].Detail = redact.StoredTitle(a.LatestLostResults[i].Detail)
	}
	for i := range a.Failing {
		a.Failing[i].Job.Title = redact.StoredTitle(a.Failing[i].Job.Title)
		a.Failing[i].Error = redact.StoredError(a.Failing[i].Error)
	}
}

// Find returns the last report of the sidecar that has acquired a lease, and false if the store has none.
func Find(ctx context.Context, store Reader, owner leaseclient.Owner) (Sidecar, bool, error) {
	r, err := store.Report(ctx, reportName(owner.PrincipalID, owner.InstanceID))
	s, found := decode(r)
	s.maskSecrets()
	return s, found, err
}
