package proxy

import (
	"cmp"
	"maps"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

// QueueTotals returns the status page's row for each queue, sorted by name. The rows cover all
// sidecars if the caller may see them, and otherwise only this sidecar.
func (v pageView) QueueTotals() []roster.Queue {
	all := slices.Clone(v.Queues)
	if v.Fleet != nil {
		for _, m := range v.Fleet.Members {
			if m.Instance != v.Instance {
				all = append(all, m.Queues...)
			}
		}
	}
	totals := map[jobs.QueueID]roster.Queue{}
	for _, q := range all {
		id := jobs.QueueID{VHost: q.VHost, Name: q.Name}
		sum := totals[id]
		q.Waiting, q.AtWorker, q.OldestMS = q.Waiting+sum.Waiting, q.AtWorker+sum.AtWorker, max(q.OldestMS, sum.OldestMS)
		q.Finished, q.Failed, q.Delayed = q.Finished+sum.Finished, q.Failed+sum.Failed, q.Delayed+sum.Delayed
		totals[id] = q
	}
	return slices.SortedFunc(maps.Values(totals), func(a, b roster.Queue) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.VHost, b.VHost))
	})
}

// ShownStalls returns the stalls that the status page describes: this sidecar's, and then those of the
// other sidecars if the caller may see them.
func (v pageView) ShownStalls() (all []why.Stall) {
	for _, s := range v.Stalls {
		all = append(all, why.Stall{Stall: s})
	}
	if v.Fleet != nil {
		for _, s := range v.Fleet.Stalls {
			isShown := slices.ContainsFunc(all, func(o why.Stall) bool { return o.Queue == s.Queue && o.Identity == s.Identity })
			if s.Instance != v.Instance && !isShown {
				all = append(all, s)
			}
		}
	}
	return why.FirstStalls(all)
}
