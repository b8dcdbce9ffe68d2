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
	// maxConcurrentReads limits how many shards are read concurrently.
	maxConcurrentReads = 8
	// readTimeout is the overall timeout for reading all shards. It is needed because a frozen
	// cluster node never replies.
	readTimeout = 3 * time.Second
)

// Reader is the part of the lease store that is needed to read roster reports.
type Reader interface {
	Shards(ctx context.Context) (int, error)
	Reports(ctx context.Context, shard int) ([]leaseclient.Report, error)
	Report(ctx context.Context, process string) (leaseclient.Report, error)
	Watchers(ctx context.Context) (int, error)
}

// List describes the running sidecars in a namespace.
type List struct {
	// Sidecars is sorted by host, then by PID.
	Sidecars []Sidecar `json:"sidecars"`
	// Others is the number of sidecars that were left out because they belong to other principals.
	Others int `json:"of_other_owners"`
	// WithoutReport is the number of processes that are connected to the store but publish no
	// report.
	WithoutReport int `json:"without_report"`
	// Incomplete is set if part of the store didn't reply. In that case WithoutReport is zero.
	Incomplete bool `json:"incomplete"`
}

// Read lists the running sidecars. It returns an error only if no shard replies. If just some
// shards fail, it sets [List.Incomplete].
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

// readShards is like [Read], but doesn't count the processes that have no report, because counting
// them sends a message to every sidecar.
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

// maskSecrets masks secrets in a report's job titles and errors. The report may have been written
// by an earlier release that didn't mask them.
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

// Find returns the latest report of the sidecar identified by a lease's owner. It returns false if
// the store has no such report.
func Find(ctx context.Context, store Reader, owner leaseclient.Owner) (Sidecar, bool, error) {
	r, err := store.Report(ctx, reportName(owner.PrincipalID, owner.InstanceID))
	s, found := decode(r)
	s.maskSecrets()
	return s, found, err
}
