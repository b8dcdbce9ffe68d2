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

// extractor is how one rule reads its target.
type extractor struct {
	// when limits a rule of acks to a kind of job, in the words of a policy.
	when    string
	sources []string
	// prefixes has the [keyFlag.valuePrefix] of each source.
	prefixes map[string]string
	// parameter is the source of a keyword argument. If it is set, the rule has that key in place of the sources.
	parameter string
}

// extract returns the source in which the rule finds a job's target, and its value; zero for none.
func (r *extractor) extract(j *traffic.Job) (string, traffic.Value) {
	if r.parameter != "" {
		return j.Key(matchingIn(j, func(source string) bool { return source == r.parameter || source == "body."+r.parameterName() }))
	}
	return j.Key(r.sources)
}

func (r *extractor) parameterName() string { return strings.TrimPrefix(r.parameter, keywordArguments) }

// keyLocation is where a job has a key of the user. named is [traffic.Job.KeywordSource] of the source, unless a key or a write shows the position.
type keyLocation struct{ source, prefix, namedSource string }

// misreads reports whether a rule would give a job another target than its key.
func (r *extractor) misreads(j *traffic.Job, own keyLocation) bool {
	source, v := r.extract(j)
	return own.source != "" && (v != j.Fields[own.source] || r.prefixes[source] != own.prefix)
}

// extractorFor returns the rule that reads the target of a job.
func (t *keyPlan) extractorFor(j *traffic.Job) *extractor {
	if r := t.byName[j.Name]; r != nil {
		return r
	}
	return &t.common
}

// extract returns the source of a job's target, and its value; zero for none.
func (t *keyPlan) extract(j *traffic.Job) (string, traffic.Value) {
	return t.extractorFor(j).extract(j)
}

// addKindRule gives the kind of a job a rule of its own, unless the kind has one or has no name. Kinds that match the same
// pattern share their rule.
func (t *keyPlan) addKindRule(j *traffic.Job, pattern string) {
	if j.Name == "" || t.byName[j.Name] != nil {
		return
	}
	if !matches(pattern, j.Name) {
		pattern = literalPattern(j.Name)
	}
	when := fmt.Sprintf("when: {%q: %q}", j.NameSource, pattern)
	i := slices.IndexFunc(t.kinds, func(r *extractor) bool { return r.when == when })
	if i < 0 {
		i, t.kinds = len(t.kinds), append(t.kinds, &extractor{when: when})
	}
	t.byName[j.Name] = t.kinds[i]
}

// planFromFlags returns the target that the user's keys give some jobs. A job has the first key that it names. The writes and the
// other jobs show where the key is in a job that names none.
func (e jobSamples) planFromFlags(keys []keyFlag) keyPlan {
	locations, order := map[*traffic.Job]keyLocation{}, []string(nil)
	var used []keyFlag
	keyOf := map[*traffic.Job]keyFlag{}
	for pass, locate := range []func(keyFlag) map[*traffic.Job]string{e.locateByName, e.locateByValue} {
		for _, k := range keys {
			found, ofEarlierKeys := locate(k), len(order)
			for _, j := range e.jobs {
				if locations[j].source != "" || found[j] == "" || !k.appliesTo(j) || celery.IsBatch(j.Name) && k.scope == "" {
					continue
				}
				if source, rival := k.findIn(j); rival != "" {
					return keyPlan{ambiguity: fmt.Sprintf("the key %q can be %s or %s", k.name, source, rival)}
				}
				own := keyLocation{found[j], k.valuePrefix, found[j]}
				if e.links[own.source] == nil && !slices.ContainsFunc(keys, func(k keyFlag) bool { return k.matchesSource(own.source) }) {
					own.namedSource = j.KeywordSource(own.source)
				}
				locations[j], keyOf[j], used = own, k, append(used, k)
				if !slices.Contains(order, found[j]) {
					order = append(order, found[j])
				}
			}
			// A chain puts its previous result into a position. Among several keys, the user's order stays.
			// A keyword of another name may mean something else in other tasks, so it gets no such precedence.
			if isNamed := pass == 0; isNamed {
				moveLast(order[ofEarlierKeys:], isPositionalArg)
			}
		}
	}
	t, _ := e.evaluate(order...)
	t.flags, t.byName = used, map[string]*extractor{}
	for _, k := range keys {
		for _, j := range e.jobs {
			if k.appliesToKind(j) {
				t.addKindRule(j, k.scope)
			}
		}
	}
	t.orderSources(locations)
	for _, j := range e.jobs {
		// The position of one task's parameter says nothing about other tasks.
		onlyItsPosition := locations[j].namedSource != locations[j].source && t.common.parameter == ""
		if onlyItsPosition || t.common.misreads(j, locations[j]) {
			t.addKindRule(j, "")
		}
	}
	t.orderSources(locations)
	for j, own := range locations {
		if t.extractorFor(j).misreads(j, own) {
			t.missedSource = max(t.missedSource, own.source)
		}
	}
	for _, k := range keys {
		unused := !slices.Contains(used, k)
		for _, j := range e.jobs {
			if k == keyOf[j] || unused && k.appliesTo(j) && k.valuePrefix == keyOf[j].valuePrefix {
				e.addKeyword(&t, j, k, keys)
			}
		}
	}
	for _, j := range e.jobs {
		t.readKeywordsFirst(j, locations)
	}
	return t
}

// readKeywordsFirst gives a task with its key in a keyword a rule of its own, if the common rule reads a position before that
// keyword. A chain puts the previous result into that position.
func (t *keyPlan) readKeywordsFirst(j *traffic.Job, locations map[*traffic.Job]keyLocation) {
	own := extractor{sources: slices.Clone(t.common.sources), prefixes: t.common.prefixes}
	at := slices.Index(own.sources, locations[j].source)
	isBehindPosition := at > 0 && slices.ContainsFunc(own.sources[:at], isPositionalArg)
	isByKeyword := strings.HasPrefix(locations[j].source, keywordArguments)
	if !isByKeyword || !isBehindPosition || j.Name == "" || t.byName[j.Name] != nil || t.common.parameter != "" {
		return
	}
	moveLast(own.sources, isPositionalArg)
	for other, place := range locations {
		if other.Name == j.Name && own.misreads(other, place) {
			return
		}
	}
	t.addKindRule(j, "")
	t.byName[j.Name].sources, t.byName[j.Name].prefixes = own.sources, own.prefixes
}

// Beginnings of the sources of a Celery task's arguments.
const (
	positionalArguments = "body.0."
	keywordArguments    = "body.1."
)

// isPositionalArg reports whether a source is a positional argument, or a part of one.
func isPositionalArg(source string) bool { return strings.HasPrefix(source, positionalArguments) }

// moveLast moves some sources behind the others, and keeps the order within both groups.
func moveLast(sources []string, isLast func(string) bool) {
	last := slices.DeleteFunc(slices.Clone(sources), func(source string) bool { return !isLast(source) })
	copy(sources[len(slices.DeleteFunc(sources, isLast)):], last)
}

// keywordName matches a name that a keyword argument can have.
var keywordName = regexp.MustCompile(`^[\pL_][\pL\w]*$`)

// addKeyword lets a task that has its key by position also have it by keyword. The keyword comes first, since a chain puts
// the previous result into the first position. A place that the samples have is left as they have decided.
func (e jobSamples) addKeyword(t *keyPlan, j *traffic.Job, k keyFlag, keys []keyFlag) {
	r, name := t.extractorFor(j), strings.TrimPrefix(k.name, keywordArguments)
	own, _ := t.extract(j)
	byPosition := j.Celery && traffic.Integer.MatchString(strings.TrimPrefix(own, positionalArguments))
	source := keywordArguments + name
	if !byPosition || !keywordName.MatchString(name) || slices.Contains(r.sources, source) || len(r.sources) == maxKeySources {
		return
	}
	if !slices.ContainsFunc(e.jobs, func(other *traffic.Job) bool { return other.Fields[source] != 0 && t.extractorFor(other) == r }) {
		mayBeKey := func(other string) bool {
			isUsers := !isPositionalArg(other) && slices.ContainsFunc(keys, func(k keyFlag) bool { return k.matchesSource(other) })
			return other == own || !isUsers && r.prefixes[other] == k.valuePrefix
		}
		r.sources = slices.Insert(r.sources, slices.IndexFunc(r.sources, mayBeKey), source)
		r.prefixes[source], t.flags = k.valuePrefix, append(t.flags, k)
	}
}

// orderSources orders the sources of each rule so that a policy, which takes the first one with a value, reads the key of each job.
func (t *keyPlan) orderSources(locations map[*traffic.Job]keyLocation) {
	for _, r := range append(t.kinds, &t.common) {
		r.sources, r.prefixes = nil, map[string]string{}
		rest := maps.Clone(locations)
		maps.DeleteFunc(rest, func(j *traffic.Job, _ keyLocation) bool { return t.extractorFor(j) != r })
		for _, own := range rest {
			r.prefixes[own.source] = max(r.prefixes[own.source], own.prefix)
		}
		r.parameter = sharedParameter(rest)
		misread := func(source string) (jobs int) {
			if _, isOwn := r.prefixes[source]; !isOwn || slices.Contains(r.sources, source) {
				return len(locations) + 1
			}
			for j, own := range rest {
				if v := j.Fields[source]; v != 0 && (v != j.Fields[own.source] || r.prefixes[source] != own.prefix) {
					jobs++
				}
			}
			return jobs
		}
		for len(rest) > 0 && len(r.sources) < maxKeySources {
			next := slices.MinFunc(t.sources, func(a, b string) int { return misread(a) - misread(b) })
			r.sources = append(r.sources, next)
			maps.DeleteFunc(rest, func(j *traffic.Job, _ keyLocation) bool { return j.Fields[next] != 0 })
		}
	}
}

// sharedParameter returns the [extractor.parameter] that finds the keys of all jobs. It is empty unless some come by position.
func sharedParameter(locations map[*traffic.Job]keyLocation) string {
	var names []string
	byPosition := false
	for _, own := range locations {
		names, byPosition = append(names, own.prefix+own.namedSource), byPosition || own.namedSource != own.source
	}
	if names = distinct(names); !byPosition || len(names) > 1 || policy.KeyFor(names[0]) == "" {
		return ""
	}
	return names[0]
}

// locateByName returns the source of a key in each job that names it.
func (e jobSamples) locateByName(k keyFlag) map[*traffic.Job]string {
	locations := map[*traffic.Job]string{}
	for _, j := range e.jobs {
		locations[j], _ = k.findIn(j)
	}
	return locations
}

// locateByValue returns the source of a key in each job that has it under no name or another name. For each kind of job, that is the
// source with the most values that writes or other jobs have as the key.
func (e jobSamples) locateByValue(k keyFlag) map[*traffic.Job]string {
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
	for j, source := range e.locateByName(k) {
		known[j.Fields[source]] = !j.Fields[source].Small()
		for _, l := range e.links[source] {
			written[l.To] = written[l.To] || traffic.InID(l.To)
		}
	}
	for source, links := range e.links {
		argument := isArrayElement(source)
		for _, l := range links {
			if k.matchesSource(l.To) || argument && written[l.To] {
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
	locations := map[*traffic.Job]string{}
	for _, j := range e.jobs {
		var most []traffic.Value
		for _, source := range j.Fields.Names() {
			switch values := seen[column{j.Kind, source}]; {
			case len(values) == 0, len(values) == 1 && (values[0].Small() || !policy.IsSafeToShow(source)):
			case len(values) > len(most):
				locations[j], most = source, values
			case len(values) == len(most) && (values[0].Small() || j.Fields[source] != j.Fields[locations[j]]):
				delete(locations, j)
			}
		}
	}
	return locations
}
