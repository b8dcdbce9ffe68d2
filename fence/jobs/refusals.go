package jobs

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// maxRefusals bounds a list of refusals. The last one of a full list stands for all further ones, and no write clears it.
const maxRefusals = 4096

// refusals are refused writes that wait for the end of a job, the oldest first. The table's lock guards them.
type refusals []*permanentRefusal

// add records a refusal in place of the earlier attempts of its write. Among jobs of one target, an equal write may be another job's.
func (all *refusals) add(p *permanentRefusal) {
	if isRetry := p.temporary || p.likely <= 1; isRetry {
		all.forget(p.key)
	}
	if len(*all) == maxRefusals {
		*all, p.key = (*all)[:maxRefusals-1], ""
	}
	*all = append(*all, p)
}

// forget removes the refusal of a write, and those that are reported.
func (all *refusals) forget(key string) {
	*all = slices.DeleteFunc(*all, func(p *permanentRefusal) bool { return p.reported || key != "" && p.key == key })
}

// loseResults reports the refusals that a finished job may have caused, one for each target. Further ones are left to the other
// jobs that share them. queue and lock are those of a job with a lease. t.mu must be held.
func (t *Table) loseResults(all refusals, queue string, lock leaseclient.Identity) {
	named := map[string]bool{}
	for _, p := range all {
		r := p.result
		if p.ofLeased {
			r.Queue, r.TargetID, r.Lock = queue, cmp.Or(r.TargetID, lock.TargetID), cmp.Or(r.Lock, lock)
		}
		switch {
		case p.reported:
		case !named[r.TargetID]:
			named[r.TargetID], p.result = true, r
			t.loseResult(p)
		case p.likely == 1:
			p.reported = true // one alert stands for all writes of the job for this target
		}
	}
}
