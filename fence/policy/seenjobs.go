package policy

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/starintel/fencerider/fence/celery"
)

const (
	// maxSeenJobs limits how many kinds of job a policy remembers in full. Beyond that it omits
	// their routing keys, which may be unique, and beyond twice that it only remembers their rules.
	maxSeenJobs = 1024
	// maxTraitBytes is the length of the longest value that a [trait] holds.
	maxTraitBytes = 255
)

// envelope lists the sources that usually tell kinds of job apart. They are remembered even if no
// rule reads them, so that the "when" conditions of a later policy can be tested against them. The
// routing key must come first; see [seenJobs.add].
var envelope = [...]source{
	{raw: "routing_key", kind: sourceRoutingKey},
	{raw: "exchange", kind: sourceExchange},
	{raw: "header." + celery.NameHeader, kind: sourceHeader, name: celery.NameHeader},
	{raw: "type", kind: sourceProperty, name: "type"},
}

// seenJob describes a kind of job that has matched a rule with an identity. It doesn't contain the
// job's body.
type seenJob struct {
	rule *ackRule
	// queue is empty if it is unknown.
	queue string
	// traits holds the job's [envelope], followed by the values that the rule's "when" lists.
	traits [len(envelope) + maxConditions]trait
	// keyless is set if the rule couldn't build the job's identity. Otherwise, readings says how
	// the rule found each component.
	keyless  bool
	readings [len(componentNames)]reading
}

// trait is the value of one source in a job. The zero value means that nothing is known.
type trait struct {
	source, text string
	absent       bool
}

// reading says how a rule found one component of a job's identity.
type reading struct {
	// alternative is the index of the template that had a value.
	alternative int
	// positional is set if the value was a positional argument that was looked up by name, and
	// converted is set if the value wasn't a valid component as it stood.
	positional, converted bool
}

// seenJobs is a bounded set that is safe for concurrent use.
type seenJobs struct {
	mu   sync.Mutex
	jobs map[seenJob]bool
}

// add adds a job to the set, with fewer details if the set is large. With fewer details,
// [Policy.KeyChanges] suspects more edits, but misses none.
func (s *seenJobs) add(j seenJob) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.jobs[j] && len(s.jobs) >= maxSeenJobs {
		j.traits[0] = trait{}
		if !s.jobs[j] && len(s.jobs) >= 2*maxSeenJobs {
			j = seenJob{rule: j.rule, keyless: j.keyless, readings: j.readings}
		}
	}
	if s.jobs[j] {
		return
	}
	if s.jobs == nil {
		s.jobs = map[seenJob]bool{}
	}
	for i := range j.traits {
		j.traits[i].text = strings.Clone(j.traits[i].text) // Don't retain the message's memory.
	}
	s.jobs[j] = true
}

func (s *seenJobs) all() []seenJob {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.jobs))
}

// of returns the jobs that matched the rule r.
func (s *seenJobs) of(r *ackRule) []seenJob {
	return slices.DeleteFunc(s.all(), func(j seenJob) bool { return j.rule != r })
}

// identify builds the identity of a job that matched the rule r, and remembers that kind of job.
// kindOf is the lookup with which the rule's conditions were tested.
func (p *Policy) identify(d Delivery, r *ackRule, get, kindOf lookup) (Decision, error) {
	if d.Probe {
		return p.decide(r.at, r.identity, get)
	}
	var found foundValues
	built, err := p.decide(r.at, r.identity, found.recording(get))
	j := seenJob{rule: r, queue: d.Queue, keyless: err != nil}
	for i, s := range envelope {
		if r.onDelivery || s.kind != sourceProperty {
			j.traits[i] = traitOf(s, get)
		}
	}
	for i, c := range r.kind {
		// A value that only a wildcard matches may be different in every job.
		if t := traitOf(c.source, kindOf); slices.ContainsFunc(c.patterns, func(g Glob) bool { return g.raw == t.text }) {
			j.traits[len(envelope)+i] = t
		}
	}
	if err == nil {
		for i, value := range componentsOf(&built.Identity) {
			j.readings[i] = found.readingOf(r.identity[i], *value)
		}
	}
	p.seen.add(j)
	return built, err
}

func traitOf(s source, get lookup) trait {
	text, err := get(s)
	if len(text) > maxTraitBytes {
		return trait{}
	}
	return trait{source: s.raw, text: text, absent: err != nil}
}

// foundValue is a source that had a value while an identity was built.
type foundValue struct {
	source, text string
	positional   bool
}

type foundValues []foundValue

// recording returns a lookup that reads from get, and appends every value that it finds to f.
func (f *foundValues) recording(get lookup) lookup {
	return func(s source) (string, error) {
		text, err := get(s)
		if err == nil && text != "" {
			// orByPosition changes the path of a keyword argument, but not its raw form.
			*f = append(*f, foundValue{s.raw, text, strings.HasPrefix(s.raw, "body.1.") && s.path[0] == "0"})
		}
		return text, err
	}
}

// readingOf determines how the component c arrived at its canonical value.
func (f foundValues) readingOf(c component, value string) reading {
templates:
	for n, t := range c.templates {
		r := reading{alternative: n}
		for _, part := range t.parts {
			if part.source == nil {
				continue
			}
			i := slices.IndexFunc(f, func(v foundValue) bool { return v.source == part.source.raw })
			if i < 0 {
				continue templates
			}
			r.positional = r.positional || f[i].positional
			if text := f[i].text; part.anyText && (len(text) > len(value) || !strings.Contains(value, strings.ToLower(text))) {
				r.converted = true
			}
		}
		return r
	}
	// Only the last alternative accepts an empty value.
	return reading{alternative: len(c.templates) - 1, converted: true}
}
