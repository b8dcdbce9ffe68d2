package traffic

import "slices"

// outsideJobs reports whether a write may come from something without a lease, such as an API or a periodic task.
func (s *suggestion) outsideJobs(w *write) bool {
	targets, unleased := s.handOf(w)
	return unleased || len(targets) == 0
}

// ruleWithForeign is [suggestion.ruleFor] for documents of which only some name the target of a job. The others are foreign,
// and acquire their own leases. The fence stays off if jobs would often wait for these leases.
func (s *suggestion) ruleWithForeign(writes []*write) *rule {
	strict := s.ruleFor(true, writes)
	if !strict.off() {
		return strict
	}
	r := &rule{couch: true, samples: len(writes), sources: s.sourcesOf(writes), onWrite: true, gap: gapForeign}
	var named, duringJobs []*write
	times, nameless := map[value]int{}, false
	for _, w := range writes {
		source, _ := w.fields.first(r.sources)
		nameless = nameless || source == ""
		times[w.fields[idSource]]++
		switch n := s.namingOf(w, source); {
		case n == namesLeasedJob:
			named = append(named, w)
		case n == namesUnleasedJob && (len(s.nestings) > 0 || s.anyQueue(gapApart)):
			return strict // the write would wait for the job that waits for it
		case !s.outsideJobs(w):
			duringJobs = append(duringJobs, w)
		}
	}
	// Nobody waits for a document of another form that is written once, such as the note of a handled id.
	contended := slices.DeleteFunc(duringJobs, func(w *write) bool {
		return named != nil && times[w.fields[idSource]] == 1 && !slices.Equal(w.fields.names(), named[0].fields.names())
	})
	if named == nil || 2*len(contended) > len(named) || s.everyJobWritesLate(writes) {
		return strict
	}
	if nameless {
		r.sources = append(r.sources, idSource)
	}
	return r
}

// everyJobWritesLate reports whether a write has followed the acknowledgement of each job. Such writes are not foreign.
// If they acquired leases, two replicas could wait for each other's prefetched jobs.
func (s *suggestion) everyJobWritesLate(writes []*write) bool {
	all, late := map[*job]bool{}, map[*job]bool{}
	for _, w := range writes {
		for _, l := range w.links {
			if !s.fromTarget(l) {
				continue
			}
			all[l.job] = true
			if s.namingOf(w, l.to) == namesFinishedJob {
				late[l.job] = true
			}
		}
	}
	return len(late) >= fewTargets && len(late) == len(all)
}
