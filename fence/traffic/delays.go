package traffic

import (
	"maps"
	"regexp"
	"slices"
)

// dueName matches a source that says when a job is due.
var dueName = regexp.MustCompile(`(?i)[._-](eta|due|delay(ed)?([_-]?until)?|not[_-]?before|` +
	`(due|run|process|available|scheduled)[_-]?(at|for))$`)

// hasDueTime reports whether a job says when it is due.
func (j *job) hasDueTime() bool {
	for source := range j.fields {
		if dueName.MatchString(source) {
			return true
		}
	}
	return false
}

// onlyQueue returns the queue of the jobs in hand whose likely targets a write has; empty unless there is exactly one.
func (w *write) onlyQueue(likely map[string]bool) (queue string) {
	for _, l := range w.links {
		switch {
		case l.late || !likely[l.from]:
		case queue != "" && queue != l.job.Queue:
			return ""
		default:
			queue = l.job.Queue
		}
	}
	return queue
}

// likelySources says for each source in the jobs whether its name is that of a target.
func (s *suggestion) likelySources() map[string]bool {
	likely := map[string]bool{}
	for _, jobs := range s.queues {
		for _, j := range jobs.items {
			for source := range j.fields {
				if _, rated := likely[source]; !rated {
					likely[source] = hintOf(source) > 0
				}
			}
		}
	}
	return likely
}

// delayQueues returns the queues in which jobs only wait for their time. The worker writes nothing for their jobs. It forwards
// them to a queue for whose jobs it does write, or they say when they are due.
func (s *suggestion) delayQueues() map[string]bool {
	works, likely := map[string]bool{}, s.likelySources()
	for name, u := range s.usages {
		works[name] = u.replied
	}
	for _, writes := range s.writes {
		for _, w := range writes.items {
			if len(w.hand) > 0 && !slices.ContainsFunc(w.hand, func(j *job) bool { return j.Queue != w.hand[0].Queue }) {
				works[w.hand[0].Queue] = true
			}
			works[w.onlyQueue(likely)] = true
		}
	}
	delete(works, "")
	allDue := map[string]bool{}
	for name, jobs := range s.queues {
		allDue[name] = !slices.ContainsFunc(jobs.items, func(j *job) bool { return !j.hasDueTime() })
	}
	anyWorks := slices.Contains(slices.Collect(maps.Values(works)), true)
	anyAtOnce := slices.Contains(slices.Collect(maps.Values(allDue)), false)
	delays := map[string]bool{}
	for name := range s.queues {
		// A request that repeats the body of its job looks like a copy.
		calls := slices.ContainsFunc(s.topics, func(t topic) bool { return t.of.queue == name && hintOf(t.of.source) >= 0 })
		forwards := s.usages[name].copied && s.usages[name].forwarded && !calls
		// A worker whose writes are not seen has done a job that it has acknowledged without a copy.
		done := !anyWorks && s.usages[name].batch > 0 && !s.usages[name].copied
		onlyWaits := forwards && anyWorks || allDue[name] && anyAtOnce && !done
		delays[name] = !works[name] && onlyWaits
	}
	return delays
}
