package suggest

import (
	"slices"

	"github.com/starintel/fencerider/fence/traffic"
)

// mayBeOutsideJobs reports whether a write may have come from code that holds no lease, such as an
// API handler or a periodic task.
func (s *suggestion) mayBeOutsideJobs(w *traffic.Write) bool {
	keys, unleased := s.keysAtWorker(w)
	return unleased || len(keys) == 0
}

// ruleWithNonJobWrites is like [suggestion.ruleFor], but also handles the case in which only some
// of the document writes contain a job's key. It then suggests "acquire: on_write", so that the
// other writes acquire their own leases. It leaves the documents unfenced if jobs would often have
// to wait for those leases.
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
			return strict // deadlock: the write would wait for its own caller's lease
		case !s.mayBeOutsideJobs(w):
			duringJobs = append(duringJobs, w)
		}
	}
	// Don't count documents that are written only once and have different fields from the jobs'
	// results, such as deduplication records. Nothing competes for their leases.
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

// everyJobWritesLate looks at the jobs whose keys appear in the writes, and reports whether each of
// them has such a write after its acknowledgement. If so, the late writes come from the jobs
// themselves. They must not acquire their own leases, because two replicas could then deadlock on
// the leases of each other's prefetched jobs.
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
