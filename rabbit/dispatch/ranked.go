package dispatch

import (
	"cmp"
	"sort"

	"github.com/starintel/fencerider/fence/sorted"
)

// rankGap is the difference between the ranks (sort keys) of consecutively appended deliveries. The
// gap allows later insertions without renumbering.
const rankGap = 1 << 20

// ranked is a list of deliveries sorted by rank, which is their order in the channel's held queue.
type ranked []*Arrival

func byRank(a, b *Arrival) int { return cmp.Compare(a.rank, b.rank) }

// update inserts or removes a delivery, given whether it was in the list and whether it should be
// now; see [sorted.Update].
func (r *ranked) update(a *Arrival, was, is bool) { *r = sorted.Update(*r, a, was, is, byRank) }

// first returns the first delivery, or nil if the list is empty.
func (r ranked) first() *Arrival {
	if len(r) == 0 {
		return nil
	}
	return r[0]
}

// from returns the deliveries whose rank is greater than or equal to rank.
func (r ranked) from(rank int64) ranked {
	return r[sort.Search(len(r), func(i int) bool { return r[i].rank >= rank }):]
}

// rankAt returns the rank to give a delivery that will be inserted at index i. r must be the whole
// held queue. If no rank is free at that index, rankAt renumbers the existing deliveries without
// changing their order.
func (r ranked) rankAt(i int) int64 {
	switch {
	case len(r) == 0:
		return 0
	case i == 0:
		return r[0].rank - rankGap
	case i == len(r):
		return r[i-1].rank + rankGap
	}
	if r[i].rank-r[i-1].rank < 2 {
		for n, a := range r {
			a.rank = int64(n) * rankGap
		}
	}
	return r[i-1].rank + (r[i].rank-r[i-1].rank)/2
}
