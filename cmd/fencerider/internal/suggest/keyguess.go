package suggest

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/traffic"
)

// maxSources limits how many alternative fields a rule with a guessed key can list.
const maxSources = 6

// ranked returns the paths in scores, ordered from the highest score to the lowest.
func ranked(scores map[string]float64) []string {
	return slices.SortedFunc(maps.Keys(scores), func(a, b string) int {
		return cmp.Or(cmp.Compare(scores[b], scores[a]), cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	})
}

// keyPlan describes where the jobs of a queue carry their key. Its sources are empty if the samples
// don't reveal a key.
type keyPlan struct {
	// sources lists every path from which any of the queue's rules reads the key.
	sources []string
	// kinds holds the rules that apply to specific kinds of job, and byName indexes them by the
	// kind's name. common is the rule for all other jobs.
	kinds  []*extractor
	byName map[string]*extractor
	common extractor
	// flags lists the --key flags that matched a job. If it is empty, the key was guessed.
	flags []keyFlag
	// ambiguity explains why the key can't be chosen automatically. If it is set, sources is empty
	// and the user has to choose with --key.
	ambiguity string
	// missedSource is a path at which some jobs carry their key but their rule doesn't read it.
	missedSource string
	// values is the number of distinct keys in the sampled jobs, and missing is the number of jobs
	// without a key.
	values, missing int
	// shared is the number of writes that contain a job's key, and sharedValues is the number of
	// distinct keys among those writes.
	shared, sharedValues int
}

// jobSamples holds the sampled jobs of one or more queues, and the writes that share a value with
// them, indexed by the path of that value in the job.
type jobSamples struct {
	jobs  []*traffic.Job
	links map[string][]writeLink
}

type writeLink struct {
	traffic.Link
	write *traffic.Write
	// isDedupRecord is set if the write seems to be a deduplication record, which only marks a job
	// as processed.
	isDedupRecord bool
}

// samplesFor collects the jobs of the given queues, and the writes that contain a value from one of
// those jobs. It includes writes that came after the job's acknowledgement only if late is set.
// Such writes are unreliable, because small numbers often match finished jobs by coincidence.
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

// planKey determines where the jobs of the given queues carry their key. It follows the --key flags
// if any apply, and guesses otherwise.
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

// evaluate measures how well a list of alternative key paths fits the samples. ok is false if one
// of the paths never supplies a job's key.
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

// documentBonus scores how directly the values of a job field appear in document IDs. That is the
// strongest sign of a key, because the key identifies the entity that a job changes.
func (e jobSamples) documentBonus(source string) (bonus float64) {
	first := traffic.Fields{}
	for _, l := range e.links[source] {
		v := l.write.Fields[l.To]
		first[l.To] = cmp.Or(first[l.To], v)
		switch {
		case v == first[l.To]: // a single matching value may be a coincidence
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

// namesAgree reports whether any write stores the value of the job field source under an equivalent
// field name or document ID prefix.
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

// looksLikeJobID reports whether a field seems to identify the job itself, and not the entity that
// the job works on. It looks for these signs:
//
//   - The field has a name such as job_id, either in the job or in the writes.
//   - The field is the ID of an envelope around serialized arguments.
//   - The field repeats the message ID or the correlation ID.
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

// candidate is a job field that could be the key, because its values also appear in writes.
type candidate struct {
	keyPlan
	// byName is the part of the score that comes from the field's name, and bonus is the part that
	// comes from matching document IDs.
	byName, bonus float64
}

// candidates returns the job fields that could be the key, and a score for each field.
func (e jobSamples) candidates() (all map[string]candidate, scores map[string]float64) {
	all, scores = map[string]candidate{}, map[string]float64{}
	most := 1
	for source := range e.links {
		t, ok := e.evaluate(source)
		c := candidate{keyPlan: t, byName: nameScore(source), bonus: e.documentBonus(source)}
		fewValues := c.byName <= 0 && t.values*fewKeys <= len(e.jobs)-t.missing
		if !ok || c.bonus == 0 && (c.byName == coarseScore || fewValues) {
			continue // too coarse: unrelated jobs would wait for the same lease
		}
		// A job ID can repeat when the job is retried, so a few repeats don't make a field a key.
		if recurs := 3*t.values <= 2*(len(e.jobs)-t.missing); !recurs && e.looksLikeJobID(source, t) {
			continue // unique per job, so its lease would serialize nothing
		}
		if e.namesAgree(source) {
			c.byName += 1.5
		}
		all[source], most = c, max(most, t.shared)
	}
	for source, c := range all {
		variety := min(4, 2*math.Log2(float64(c.sharedValues))) + float64(c.values)/float64(len(e.jobs))
		scores[source] = c.byName + c.bonus + variety + 3*float64(c.shared)/float64(most)
		// Penalize this field if a finer-grained candidate is about as good. For example, keying by
		// order makes fewer jobs wait than keying by customer.
		for _, finer := range all {
			if 2*finer.values >= 3*c.values && finer.bonus >= c.bonus && finer.byName > 1 && 2*finer.shared >= c.shared {
				scores[source] -= 4
				break
			}
		}
	}
	return all, scores
}

// sameSmallValues reports whether the fields a and b hold the same small integer in every job. That
// can be a coincidence, for example if one of them is a counter.
func (e jobSamples) sameSmallValues(a, b string) bool {
	return !slices.ContainsFunc(e.jobs, func(j *traffic.Job) bool { return j.Fields[a] != j.Fields[b] || !j.Fields[a].Small() })
}

// guessKey picks the highest-scoring field as the key, and adds fallback fields for jobs that have
// a different shape. Jobs and writes must share at least two distinct values of the key, because a
// single value could be a constant or a coincidence.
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
				// Two fields are equal in all samples, so don't guess between them. Choosing the
				// wrong field would cause refused writes as soon as their values differ.
				return keyPlan{ambiguity: first + " and " + source + " are equal in all sampled jobs, so either could be the key"}
			}
			// Don't guess if kinds of job would be keyed by different entities. Two jobs for the
			// same order could run concurrently if one of them were keyed by its customer.
			own, _ := e.links[source][0].Job.Fields.First(best.sources)
			for _, other := range best.sources {
				if own != "" && nameScore(source) >= 0 && e.writtenToSameField(source, other) && !e.writtenToSameField(own, other) {
					return keyPlan{ambiguity: "jobs that have " + own + " also have " + source +
						", which seems to identify the same entity as " + other + " in other jobs"}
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

// rejectionReason explains why a guessed key shouldn't be used: it seems to be unique per job, or
// shared by nearly all jobs, while another field looks more suitable. It returns "" if the guess is
// acceptable.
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
			return first + " is different in every job, so using it as the key may not serialize anything"
		case likely && c.values > t.values && (nameScore(first) == coarseScore || t.values == len(t.sources)):
			return first + " has so few distinct values that unrelated jobs would wait for each other"
		}
	}
	return ""
}

// writtenToSameField reports whether the values of the job fields a and b end up in the same field
// of the writes, which suggests that they identify the same entity.
func (e jobSamples) writtenToSameField(a, b string) bool {
	written := map[string]bool{}
	for _, l := range e.links[a] {
		written[l.To] = true
	}
	return slices.ContainsFunc(e.links[b], func(l writeLink) bool { return written[l.To] })
}

// withAlternatives extends best with each field from others that increases the number of writes
// that contain their job's key.
func (e jobSamples) withAlternatives(best keyPlan, others []string) keyPlan {
	first := best.sources[0]
	for _, source := range others {
		for _, sources := range [][]string{slices.Concat(best.sources, []string{source}), slices.Concat([]string{source}, best.sources)} {
			t, ok := e.evaluate(sources...)
			// Put the new field ahead of the current best guess only if the writes store both
			// values in the same field. The new field could otherwise be a false match, because
			// small numbers are often equal by coincidence.
			plausible := nameScore(source) >= 0 && (sources[0] != source || e.writtenToSameField(first, source))
			if ok && plausible && len(sources) <= maxSources && t.values >= best.values && t.shared > best.shared {
				best = t
				break
			}
		}
	}
	return best
}
