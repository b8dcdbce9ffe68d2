package suggest

import (
	"slices"

	"github.com/starintel/fencerider/fence/traffic"
)

// mayBeOutsideJobs reports whether a write may come from something without a lease, such as an API or a periodic task.
func (s *suggestion) mayBeOutsideJobs(w *traffic.Write) bool {
	keys, unleased := s.keysAtWorker(w)
	return unleased || len(keys) == 0
}

// ruleWithNonJobWrites is [suggestion.ruleFor] for documents of which only some name the target of a job. The others are foreign,
// and acquire their own leases. The fence stays off if jobs would often wait for these leases.
func (s *suggestion) ruleWithNonJobWrites(writes []*traffic.Write) *rule {
	strict := s.ruleFor(true, writes)
	if !strict.off() {
		return strict
	}
	r := &rule{couch: true, extractor: s.extractorForWrites(writes), onWrite: true, gap: gapNonJobWrites}
	var named, duringJobs []*traffic.Write
	times, keyless := map[traffic.Value]int{}, false
	for _, w := range writes {
		source, _ := w.Fields.First(r.sources)
		keyless = keyless || source == ""
		times[w.Fields[traffic.IDSource]]++
		switch n := s.keyMatchOf(w, source); {
		case n == matchesLeasedJob:
			named = append(named, w)
		case n == matchesUnleasedJob && (len(s.Nestings) > 0 || s.anyQueueHasGap(gapSeparateWorkflow)):
			return strict // the write would wait for the job that waits for it
		case !s.mayBeOutsideJobs(w):
			duringJobs = append(duringJobs, w)
		}
	}
	// Nobody waits for a document of another form that is written once, such as the note of a handled id.
	contended := slices.DeleteFunc(duringJobs, func(w *traffic.Write) bool {
		return named != nil && times[w.Fields[traffic.IDSource]] == 1 && !slices.Equal(w.Fields.Names(), named[0].Fields.Names())
	})
	if named == nil || 2*len(contended) > len(named) || s.everyJobWritesLate(writes) {
		return strict
	}
	if keyless {
		r.sources = append(r.sources, traffic.IDSource)
	}
	return r
}

// everyJobWritesLate reports whether a write has followed the acknowledgement of each job. Such writes are not foreign.
// If they acquired leases, two replicas could wait for each other's prefetched jobs.
func (s *suggestion) everyJobWritesLate(writes []*traffic.Write) bool {
	all, late := map[*traffic.Job]bool{}, map[*traffic.Job]bool{}
	for _, w := range writes {
		for _, l := range w.Links {
			if !s.isFromKey(l) {
				continue
			}
			all[l.Job] = true
			if s.keyMatchOf(w, l.To) == matchesFinishedJob {
				late[l.Job] = true
			}
		}
	}
	return len(late) >= fewKeys && len(late) == len(all)
}
