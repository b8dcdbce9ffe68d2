package suggest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
)

// maxKeySources is the number of alternatives that a policy allows for one target.
const maxKeySources = 8

// reading is how one rule reads its target.
type reading struct {
	// when limits a rule of acks to a kind of job, in the words of a policy.
	when    string
	sources []string
	// things has the [key.thing] of each source.
	things map[string]string
	// parameter is the source of a keyword argument. If it is set, the rule has that key in place of the sources.
	parameter string
}

// of returns the source in which the rule finds a job's target, and its value; zero for none.
func (r *reading) of(j *traffic.Job) (string, traffic.Value) {
	if r.parameter != "" {
		return j.Key(matchingIn(j, func(source string) bool { return source == r.parameter || source == "body."+r.key() }))
	}
	return j.Key(r.sources)
}

func (r *reading) key() string { return strings.TrimPrefix(r.parameter, keywordArguments) }

// place is where a job has a key of the user. named is [traffic.Job.Named] of the source, unless a key or a write shows the position.
type place struct{ source, thing, named string }

// misreads reports whether a rule would give a job another target than its key.
func (r *reading) misreads(j *traffic.Job, own place) bool {
	source, v := r.of(j)
	return own.source != "" && (v != j.Fields[own.source] || r.things[source] != own.thing)
}

// readingOf returns the rule that reads the target of a job.
func (t *target) readingOf(j *traffic.Job) *reading {
	if r := t.byName[j.Name]; r != nil {
		return r
	}
	return &t.common
}

// of returns the source of a job's target, and its value; zero for none.
func (t *target) of(j *traffic.Job) (string, traffic.Value) {
	return t.readingOf(j).of(j)
}

// separate gives the kind of a job a rule of its own, unless the kind has one or has no name. Kinds that match the same
// pattern share their rule.
func (t *target) separate(j *traffic.Job, pattern string) {
	if j.Name == "" || t.byName[j.Name] != nil {
		return
	}
	if !matches(pattern, j.Name) {
		pattern = exactly(j.Name)
	}
	when := fmt.Sprintf("when: {%q: %q}", j.NameSource, pattern)
	i := slices.IndexFunc(t.kinds, func(r *reading) bool { return r.when == when })
	if i < 0 {
		i, t.kinds = len(t.kinds), append(t.kinds, &reading{when: when})
	}
	t.byName[j.Name] = t.kinds[i]
}

// keyed returns the target that the user's keys give some jobs. A job has the first key that it names. The writes and the
// other jobs show where the key is in a job that names none.
func (e evidence) keyed(keys []key) target {
	places, order := map[*traffic.Job]place{}, []string(nil)
	var used []key
	keyOf := map[*traffic.Job]key{}
	for pass, locate := range []func(key) map[*traffic.Job]string{e.byName, e.byValue} {
		for _, k := range keys {
			found, ofEarlierKeys := locate(k), len(order)
			for _, j := range e.jobs {
				if places[j].source != "" || found[j] == "" || !k.isFor(j) || celery.IsBatch(j.Name) && k.scope == "" {
					continue
				}
				if source, rival := k.in(j); rival != "" {
					return target{unclear: fmt.Sprintf("the key %q can be %s or %s", k.name, source, rival)}
				}
				own := place{found[j], k.thing, found[j]}
				if e.links[own.source] == nil && !slices.ContainsFunc(keys, func(k key) bool { return k.names(own.source) }) {
					own.named = j.Named(own.source)
				}
				places[j], keyOf[j], used = own, k, append(used, k)
				if !slices.Contains(order, found[j]) {
					order = append(order, found[j])
				}
			}
			// A chain puts its previous result into a position. Among several keys, the user's order stays.
			// A keyword of another name may mean something else in other tasks, so it gets no such precedence.
			if isNamed := pass == 0; isNamed {
				moveLast(order[ofEarlierKeys:], isPosition)
			}
		}
	}
	t, _ := e.try(order...)
	t.keys, t.byName = used, map[string]*reading{}
	for _, k := range keys {
		for _, j := range e.jobs {
			if k.isForKindOf(j) {
				t.separate(j, k.scope)
			}
		}
	}
	t.read(places)
	for _, j := range e.jobs {
		// The position of one task's parameter says nothing about other tasks.
		onlyItsPosition := places[j].named != places[j].source && t.common.parameter == ""
		if onlyItsPosition || t.common.misreads(j, places[j]) {
			t.separate(j, "")
		}
	}
	t.read(places)
	for j, own := range places {
		if t.readingOf(j).misreads(j, own) {
			t.elsewhere = max(t.elsewhere, own.source)
		}
	}
	for _, k := range keys {
		unused := !slices.Contains(used, k)
		for _, j := range e.jobs {
			if k == keyOf[j] || unused && k.isFor(j) && k.thing == keyOf[j].thing {
				e.addKeyword(&t, j, k, keys)
			}
		}
	}
	for _, j := range e.jobs {
		t.readKeywordsFirst(j, places)
	}
	return t
}

// readKeywordsFirst gives a task with its key in a keyword a rule of its own, if the common rule reads a position before that
// keyword. A chain puts the previous result into that position.
func (t *target) readKeywordsFirst(j *traffic.Job, places map[*traffic.Job]place) {
	own := reading{sources: slices.Clone(t.common.sources), things: t.common.things}
	at := slices.Index(own.sources, places[j].source)
	isBehindPosition := at > 0 && slices.ContainsFunc(own.sources[:at], isPosition)
	isByKeyword := strings.HasPrefix(places[j].source, keywordArguments)
	if !isByKeyword || !isBehindPosition || j.Name == "" || t.byName[j.Name] != nil || t.common.parameter != "" {
		return
	}
	moveLast(own.sources, isPosition)
	for other, place := range places {
		if other.Name == j.Name && own.misreads(other, place) {
			return
		}
	}
	t.separate(j, "")
	t.byName[j.Name].sources, t.byName[j.Name].things = own.sources, own.things
}

// Beginnings of the sources of a Celery task's arguments.
const (
	positionalArguments = "body.0."
	keywordArguments    = "body.1."
)

// isPosition reports whether a source is a positional argument, or a part of one.
func isPosition(source string) bool { return strings.HasPrefix(source, positionalArguments) }

// moveLast moves some sources behind the others, and keeps the order within both groups.
func moveLast(sources []string, isLast func(string) bool) {
	last := slices.DeleteFunc(slices.Clone(sources), func(source string) bool { return !isLast(source) })
	copy(sources[len(slices.DeleteFunc(sources, isLast)):], last)
}

// keywordName matches a name that a keyword argument can have.
var keywordName = regexp.MustCompile(`^[\pL_][\pL\w]*$`)

// addKeyword lets a task that has its key by position also have it by keyword. The keyword comes first, since a chain puts
// the previous result into the first position. A place that the samples have is left as they have decided.
func (e evidence) addKeyword(t *target, j *traffic.Job, k key, keys []key) {
	r, name := t.readingOf(j), strings.TrimPrefix(k.name, keywordArguments)
	own, _ := t.of(j)
	byPosition := j.Celery && traffic.Integer.MatchString(strings.TrimPrefix(own, positionalArguments))
	source := keywordArguments + name
	if !byPosition || !keywordName.MatchString(name) || slices.Contains(r.sources, source) || len(r.sources) == maxKeySources {
		return
	}
	if !slices.ContainsFunc(e.jobs, func(other *traffic.Job) bool { return other.Fields[source] != 0 && t.readingOf(other) == r }) {
		mayBeKey := func(other string) bool {
			isUsers := !isPosition(other) && slices.ContainsFunc(keys, func(k key) bool { return k.names(other) })
			return other == own || !isUsers && r.things[other] == k.thing
		}
		r.sources = slices.Insert(r.sources, slices.IndexFunc(r.sources, mayBeKey), source)
		r.things[source], t.keys = k.thing, append(t.keys, k)
	}
}

// read orders the sources of each rule so that a policy, which takes the first one with a value, reads the key of each job.
func (t *target) read(places map[*traffic.Job]place) {
	for _, r := range append(t.kinds, &t.common) {
		r.sources, r.things = nil, map[string]string{}
		rest := maps.Clone(places)
		maps.DeleteFunc(rest, func(j *traffic.Job, _ place) bool { return t.readingOf(j) != r })
		for _, own := range rest {
			r.things[own.source] = max(r.things[own.source], own.thing)
		}
		r.parameter = sharedParameter(rest)
		misread := func(source string) (jobs int) {
			if _, isOwn := r.things[source]; !isOwn || slices.Contains(r.sources, source) {
				return len(places) + 1
			}
			for j, own := range rest {
				if v := j.Fields[source]; v != 0 && (v != j.Fields[own.source] || r.things[source] != own.thing) {
					jobs++
				}
			}
			return jobs
		}
		for len(rest) > 0 && len(r.sources) < maxKeySources {
			next := slices.MinFunc(t.sources, func(a, b string) int { return misread(a) - misread(b) })
			r.sources = append(r.sources, next)
			maps.DeleteFunc(rest, func(j *traffic.Job, _ place) bool { return j.Fields[next] != 0 })
		}
	}
}

// sharedParameter returns the [reading.parameter] that finds the keys of all jobs. It is empty unless some come by position.
func sharedParameter(places map[*traffic.Job]place) string {
	var names []string
	byPosition := false
	for _, own := range places {
		names, byPosition = append(names, own.thing+own.named), byPosition || own.named != own.source
	}
	if names = distinct(names); !byPosition || len(names) > 1 || policy.KeyFor(names[0]) == "" {
		return ""
	}
	return names[0]
}

// byName returns the source of a key in each job that names it.
func (e evidence) byName(k key) map[*traffic.Job]string {
	places := map[*traffic.Job]string{}
	for _, j := range e.jobs {
		places[j], _ = k.in(j)
	}
	return places
}

// byValue returns the source of a key in each job that has it under no name or another name. For each kind of job, that is the
// source with the most values that writes or other jobs have as the key.
func (e evidence) byValue(k key) map[*traffic.Job]string {
	if wholeSource.MatchString(k.name) && !strings.HasPrefix(k.name, "doc.") {
		return nil
	}
	type column struct {
		kind   traffic.Value
		source string
	}
	seen := map[column][]traffic.Value{}
	see := func(j *traffic.Job, source string) {
		if at := (column{j.Kind, source}); !slices.Contains(seen[at], j.Fields[source]) {
			seen[at] = append(seen[at], j.Fields[source])
		}
	}
	known, written := map[traffic.Value]bool{}, map[string]bool{}
	for j, source := range e.byName(k) {
		known[j.Fields[source]] = !j.Fields[source].Small()
		for _, l := range e.links[source] {
			written[l.To] = written[l.To] || traffic.InID(l.To)
		}
	}
	for source, links := range e.links {
		argument := positional(source)
		for _, l := range links {
			if k.names(l.To) || argument && written[l.To] {
				see(l.Job, source)
			}
		}
	}
	for _, j := range e.jobs {
		for source, v := range j.Fields {
			if known[v] {
				see(j, source)
			}
		}
	}
	places := map[*traffic.Job]string{}
	for _, j := range e.jobs {
		var most []traffic.Value
		for _, source := range j.Fields.Names() {
			switch values := seen[column{j.Kind, source}]; {
			case len(values) == 0, len(values) == 1 && (values[0].Small() || !policy.IsPlain(source)):
			case len(values) > len(most):
				places[j], most = source, values
			case len(values) == len(most) && (values[0].Small() || j.Fields[source] != j.Fields[places[j]]):
				delete(places, j)
			}
		}
	}
	return places
}
