package suggest

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/traffic"
)

// maxSources bounds the alternatives that are suggested for one target.
const maxSources = 6

// ranked returns sources by their scores, the best first.
func ranked(scores map[string]float64) []string {
	return slices.SortedFunc(maps.Keys(scores), func(a, b string) int {
		return cmp.Or(cmp.Compare(scores[b], scores[a]), cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	})
}

// keyPlan says where the jobs of a queue name their target. It has no sources if the traffic shows none.
type keyPlan struct {
	// sources are those of all rules.
	sources []string
	// kinds are the rules for single kinds of job, and locateByName has them by the names of these kinds. common is for other jobs.
	kinds  []*extractor
	byName map[string]*extractor
	common extractor
	// flags are the user's keys that jobs have. A target without keys is a guess.
	flags []keyFlag
	// ambiguity says why the user must choose among the sources. The target then has none.
	ambiguity string
	// missedSource is a place of the key that the sources miss.
	missedSource string
	// values counts the different targets, and missing the jobs without one.
	values, missing int
	// shared counts the writes that have the target of a job, and sharedValues their different targets.
	shared, sharedValues int
}

// jobSamples has the jobs of a queue, and the links of writes to these jobs by the source in the job.
type jobSamples struct {
	jobs  []*traffic.Job
	links map[string][]writeLink
}

type writeLink struct {
	traffic.Link
	write *traffic.Write
	// isDedupRecord is set if the write seems to record that a job was handled.
	isDedupRecord bool
}

// samplesFor collects the samples of some queues. Links to finished jobs count only with late: small numbers have many by chance.
func (s *suggestion) samplesFor(late bool, queues ...string) jobSamples {
	e := jobSamples{links: map[string][]writeLink{}}
	for _, name := range queues {
		e.jobs = append(e.jobs, s.Queues[name].Jobs...)
		for _, l := range s.links[name] {
			if late || !l.Late {
				e.links[l.From] = append(e.links[l.From], l)
			}
		}
	}
	return e
}

// planKey returns the target of the jobs of some queues.
func (s *suggestion) planKey(queues ...string) keyPlan {
	timely, find := s.samplesFor(false, queues...), jobSamples.guessKey
	if keys := s.keyFlagsFor(timely.jobs...); len(keys) > 0 {
		find = func(e jobSamples) keyPlan { return e.planFromFlags(keys) }
	}
	if t := find(timely); t.sources != nil || t.ambiguity != "" {
		return t
	}
	return find(s.samplesFor(true, queues...))
}

// evaluate applies some alternatives to the samples. ok is false if one of the alternatives is never used.
func (e jobSamples) evaluate(sources ...string) (t keyPlan, ok bool) {
	t.sources, t.common.sources = sources, sources
	values, used := map[traffic.Value]bool{}, map[string]bool{}
	for _, j := range e.jobs {
		if source, v := j.Fields.First(sources); v == 0 {
			t.missing++
		} else {
			values[v], used[source] = true, true
		}
	}
	sharing, sharedValues := map[*traffic.Write]bool{}, map[traffic.Value]bool{}
	for i, source := range sources {
		for _, l := range e.links[source] {
			if earlier, _ := l.Job.Fields.First(sources[:i]); earlier == "" {
				sharing[l.write], sharedValues[l.Job.Fields[source]] = true, true
			}
		}
	}
	t.values, t.shared, t.sharedValues = len(values), len(sharing), len(sharedValues)
	return t, len(used) == len(sources)
}

// documentBonus rates how directly the values of a source identify documents. That is the best evidence, since the target is
// the thing that a job changes.
func (e jobSamples) documentBonus(source string) (bonus float64) {
	first := traffic.Fields{}
	for _, l := range e.links[source] {
		v := l.write.Fields[l.To]
		first[l.To] = cmp.Or(first[l.To], v)
		switch {
		case v == first[l.To]: // one value may be chance
		case l.To == traffic.IDSource:
			return 6
		case strings.HasPrefix(l.To, traffic.IDPiece):
			bonus = max(bonus, 3)
		case traffic.InID(l.To):
			bonus = 4
		}
	}
	return bonus
}

// namesAgree reports whether a write has the value of a source under the same name.
func (e jobSamples) namesAgree(source string) bool {
	names := map[string]bool{}
	for _, l := range e.links[source] {
		names[l.To] = true
		if traffic.InID(l.To) {
			names[l.write.Prefix] = true
		}
	}
	return slices.ContainsFunc(slices.Collect(maps.Keys(names)), func(name string) bool { return sameName(source, name) })
}

// looksLikeJobID reports whether a source seems to be the id of a job: by its name in the job or in the writes, as the id of an
// envelope around serialized arguments, or because it repeats the message's own id.
func (e jobSamples) looksLikeJobID(source string, t keyPlan) bool {
	if hint := nameScore(source); hint == perJobScore || hint >= idScore {
		return hint == perJobScore
	}
	namesThing := func(l writeLink) bool {
		return !jobWord.MatchString(traffic.NameOf(l.To)) && !(l.isDedupRecord && traffic.NameOf(source) == "id" && len(e.links) > 1)
	}
	envelopeID := source == "body.id" && slices.ContainsFunc(e.jobs, func(j *traffic.Job) bool { return j.Encoding == traffic.Enveloped })
	if envelopeID || !slices.ContainsFunc(e.links[source], namesThing) {
		return true
	}
	for _, j := range e.jobs {
		v := j.Fields[source]
		ownID := !v.Small() && (v == j.MessageID || v == j.CorrelationID)
		if v != 0 && !ownID {
			return false
		}
	}
	return t.values+t.missing == len(e.jobs) || source == "body.id"
}

// candidate is a source that writes share with the jobs.
type candidate struct {
	keyPlan
	// locateByName is the part of the score that names give, and bonus the part that documents give.
	byName, bonus float64
}

// candidates returns the sources that can be the target, and their scores.
func (e jobSamples) candidates() (all map[string]candidate, scores map[string]float64) {
	all, scores = map[string]candidate{}, map[string]float64{}
	most := 1
	for source := range e.links {
		t, ok := e.evaluate(source)
		c := candidate{keyPlan: t, byName: nameScore(source), bonus: e.documentBonus(source)}
		fewValues := c.byName <= 0 && t.values*fewKeys <= len(e.jobs)-t.missing
		if !ok || c.bonus == 0 && (c.byName == coarseScore || fewValues) {
			continue // its lease would serialize the jobs of unrelated targets
		}
		// A few repeated values may be retries.
		if recurs := 3*t.values <= 2*(len(e.jobs)-t.missing); !recurs && e.looksLikeJobID(source, t) {
			continue // its lease would keep no jobs apart
		}
		if e.namesAgree(source) {
			c.byName += 1.5
		}
		all[source], most = c, max(most, t.shared)
	}
	for source, c := range all {
		variety := min(4, 2*math.Log2(float64(c.sharedValues))) + float64(c.values)/float64(len(e.jobs))
		scores[source] = c.byName + c.bonus + variety + 3*float64(c.shared)/float64(most)
		// Of a customer and an order, the order serializes less.
		for _, finer := range all {
			if 2*finer.values >= 3*c.values && finer.bonus >= c.bonus && finer.byName > 1 && 2*finer.shared >= c.shared {
				scores[source] -= 4
				break
			}
		}
	}
	return all, scores
}

// sameSmallValues reports whether two sources have the same small number in each job. That may be chance, as with a counter.
func (e jobSamples) sameSmallValues(a, b string) bool {
	return !slices.ContainsFunc(e.jobs, func(j *traffic.Job) bool { return j.Fields[a] != j.Fields[b] || !j.Fields[a].Small() })
}

// guessKey chooses the best source, and adds alternatives for jobs of other forms. One shared value may be chance, or a
// constant, so a target needs two.
func (e jobSamples) guessKey() keyPlan {
	all, scores := e.candidates()
	order := ranked(scores)
	for _, first := range order[:min(len(order), maxSources)] {
		best := e.withAlternatives(all[first].keyPlan, order)
		if best.sharedValues < 2 {
			continue
		}
		for _, source := range order {
			if source != first && e.sameSmallValues(first, source) && all[source].byName >= all[first].byName && !sameName(first, source) {
				return keyPlan{ambiguity: first + " and " + source + " are equal in all jobs"} // the wrong one would refuse every later write
			}
			// Two jobs of one order would overlap if one kind of job had its customer as the target.
			own, _ := e.links[source][0].Job.Fields.First(best.sources)
			for _, other := range best.sources {
				if own != "" && nameScore(source) >= 0 && e.writtenToSameField(source, other) && !e.writtenToSameField(own, other) {
					return keyPlan{ambiguity: "jobs with " + own + " also have " + source + ", which seems to be the " + other + " of other jobs"}
				}
			}
		}
		if why := e.rejectionReason(best); why != "" {
			return keyPlan{ambiguity: why}
		}
		return best
	}
	return keyPlan{}
}

// rejectionReason says why a guess may keep no jobs apart, or nearly all of them, while another source would do better.
func (e jobSamples) rejectionReason(t keyPlan) string {
	first := t.sources[0]
	unique := t.values+t.missing == len(e.jobs)
	onlyNoted := !slices.ContainsFunc(e.links[first], func(l writeLink) bool { return !l.isDedupRecord && traffic.InID(l.To) }) &&
		slices.ContainsFunc(e.links[first], func(l writeLink) bool { return l.isDedupRecord })
	namedLikeCounter := nameScore(first) < 0 && !isRoutingKey(first)
	serial := namedLikeCounter && e.documentBonus(first) == 0 && !e.namesAgree(first)
	for _, c := range choicesOf(e.jobs) {
		if c.values < 2 || c.score < 0 || slices.Contains(t.sources, c.source) {
			continue
		}
		recurs, hasDocuments := c.values < c.jobs, e.documentBonus(c.source) > 0
		likely := c.score >= idScore || hasDocuments
		mayBeJob := onlyNoted && (recurs || likely && nameScore(first) < idScore) || traffic.NameOf(first) == "id" && (recurs && likely || hasDocuments)
		differs := slices.ContainsFunc(e.jobs, func(j *traffic.Job) bool {
			return j.Fields[first] != 0 && j.Fields[c.source] != 0 && j.Fields[first] != j.Fields[c.source]
		})
		switch {
		case unique && (mayBeJob || serial && recurs) && differs:
			return first + " differs in every job, so it may keep no jobs apart"
		case likely && c.values > t.values && (nameScore(first) == coarseScore || t.values == len(t.sources)):
			return first + " has so few values that unrelated jobs would wait for each other"
		}
	}
	return ""
}

// writtenToSameField reports whether writes have the values of two sources in the same field.
func (e jobSamples) writtenToSameField(a, b string) bool {
	written := map[string]bool{}
	for _, l := range e.links[a] {
		written[l.To] = true
	}
	return slices.ContainsFunc(e.links[b], func(l writeLink) bool { return written[l.To] })
}

// withAlternatives adds the sources with which more writes have the target of their job.
func (e jobSamples) withAlternatives(best keyPlan, others []string) keyPlan {
	first := best.sources[0]
	for _, source := range others {
		for _, sources := range [][]string{slices.Concat(best.sources, []string{source}), slices.Concat([]string{source}, best.sources)} {
			t, ok := e.evaluate(sources...)
			// Small numbers are shared by chance, so only the same thing can come before the first source.
			plausible := nameScore(source) >= 0 && (sources[0] != source || e.writtenToSameField(first, source))
			if ok && plausible && len(sources) <= maxSources && t.values >= best.values && t.shared > best.shared {
				best = t
				break
			}
		}
	}
	return best
}
