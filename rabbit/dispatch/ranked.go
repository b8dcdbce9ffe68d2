package dispatch

import (
	"cmp"
	"sort"

	"github.com/starintel/fencerider/fence/sorted"
)

// rankGap is the distance between the ranks of deliveries that are appended. It leaves room for insertions.
const rankGap = 1 << 20

// ranked has deliveries in the order of the held queue.
type ranked []*Arrival

func byRank(a, b *Arrival) int { return cmp.Compare(a.rank, b.rank) }

// update is [sorted.Update].
func (r *ranked) update(a *Arrival, was, is bool) { *r = sorted.Update(*r, a, was, is, byRank) }

// first returns the first delivery, or nil.
func (r ranked) first() *Arrival {
	if len(r) == 0 {
		return nil
	}
	return r[0]
}

// from returns the deliveries that have at least the given rank.
func (r ranked) from(rank int64) ranked {
	return r[sort.Search(len(r), func(i int) bool { return r[i].rank >= rank }):]
}

// rankAt returns the rank for a new delivery at an index of the whole queue. It may change the other ranks, but not their order.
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
