package roster

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// MaxListedJobs is the maximum length of [Item.Oldest].
	MaxListedJobs = 5
	// maxListingItems limits how many items of a report list their jobs. The oldest items do.
	maxListingItems = 50
)

// groupID holds the fields of an [Item] that must be equal for two items to be merged.
type groupID struct {
	kind                              Kind
	identity                          leaseclient.Identity
	leaseID, principal, queue, detail string
	reason                            jobs.Reason
	token                             uint64
	restartable                       bool
}

func (i *Item) group() groupID {
	return groupID{i.Kind, i.Identity, i.LeaseID, i.Principal, i.Queue, i.Detail, i.Reason, i.Token, i.Restartable}
}

// mergeItems returns the items sorted oldest first. Jobs that differ only in their times, job kinds
// and IDs are merged into a single item. It runs every second on up to tens of thousands of items,
// so it avoids copying them.
func mergeItems(items []Item) []Item {
	var firsts []*Item
	merged, listing := map[groupID]*Item{}, 0
	for _, item := range byAge(items) {
		first := merged[item.group()]
		if first == nil {
			first = new(*item)
			merged[item.group()], firsts = first, append(firsts, first)
			continue
		}
		first.Jobs += item.Jobs
		if item.Kind == Waiting && item.Jobs > 0 && first.Oldest == nil && listing < maxListingItems {
			first.Oldest = []WaitingJob{{first.Job, first.AgeMS}}
			listing++
		}
		if first.Oldest != nil && len(first.Oldest) < MaxListedJobs {
			first.Oldest = append(first.Oldest, WaitingJob{item.Job, item.AgeMS})
		}
		if first.Digest == "" && item.Digest != "" {
			// Show the job awaiting a retry, since it runs next.
			first.Job, first.VHost, first.Digest, first.Repeats = item.Job, item.VHost, item.Digest, item.Repeats
		}
	}
	return copyOf(firsts)
}

// byAge returns pointers to the items, oldest first.
func byAge(items []Item) []*Item {
	all := make([]*Item, len(items))
	for i := range items {
		all[i] = &items[i]
	}
	slices.SortStableFunc(all, func(a, b *Item) int { return cmp.Compare(b.AgeMS, a.AgeMS) })
	return all
}

func copyOf(items []*Item) []Item {
	out := make([]Item, len(items))
	for i, item := range items {
		out[i] = *item
	}
	return out
}

// isEquivalent reports whether two items differ only in their times.
func (i Item) isEquivalent(o Item) bool {
	return i.group() == o.group() && i.Jobs == o.Jobs && i.Job == o.Job && i.VHost == o.VHost && i.Digest == o.Digest && i.Repeats == o.Repeats &&
		slices.EqualFunc(i.Oldest, o.Oldest, func(a, b WaitingJob) bool { return a.Job == b.Job })
}
