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

// maxKeySources is the maximum number of alternative paths that a policy rule can list for its key.
const maxKeySources = 8

// extractor describes how one policy rule reads the key from a job or a write.
type extractor struct {
	// when is the rule's "when" line in YAML, which restricts a queue rule to one kind of job.
	when    string
	sources []string
	// prefixes maps each path in sources to the prefix that is prepended to its value; see
	// [keyFlag.valuePrefix].
	prefixes map[string]string
	// parameter is the path of a Celery keyword argument. If it is set, the rule uses the policy
	// field "key" with that parameter's name instead of listing sources.
	parameter string
}

// extract returns the path at which the rule finds j's key, and the key's value. Both are zero if
// the rule finds no key.
func (r *extractor) extract(j *traffic.Job) (string, traffic.Value) {
	if r.parameter != "" {
		return j.Key(matchingIn(j, func(source string) bool { return source == r.parameter || source == "body."+r.parameterName() }))
	}
	return j.Key(r.sources)
}

func (r *extractor) parameterName() string { return strings.TrimPrefix(r.parameter, keywordArguments) }

// keyLocation says where one job carries the key that a --key flag describes. source is the key's
// path in the job, and namedSource is normally the same path. They differ for a positional argument
// that was found only by its parameter name, with no flag or write to confirm the position.
// namedSource is then the path of the equivalent keyword argument.
type keyLocation struct{ source, prefix, namedSource string }

// misreads reports whether the rule would extract the wrong key from j, whose real key is at own.
func (r *extractor) misreads(j *traffic.Job, own keyLocation) bool {
	source, v := r.extract(j)
	return own.source != "" && (v != j.Fields[own.source] || r.prefixes[source] != own.prefix)
}

// extractorFor returns the rule for j's kind of job, or the common rule if that kind has none.
func (t *keyPlan) extractorFor(j *traffic.Job) *extractor {
	if r := t.byName[j.Name]; r != nil {
		return r
	}
	return &t.common
}

// extract returns the path and the value of j's key. Both are zero if j has no key.
func (t *keyPlan) extract(j *traffic.Job) (string, traffic.Value) {
	return t.extractorFor(j).extract(j)
}

// addKindRule creates a separate rule for j's kind of job, unless the kind already has one or j has
// no kind. Kinds that match the same pattern share a rule.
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

// planFromFlags works out where the jobs carry the keys that the --key flags describe. Each job
// uses the first flag whose name it contains. If a job contains none of the names, its key is
// located by comparing its values with those in the writes and in the other jobs.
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
					return keyPlan{ambiguity: fmt.Sprintf("--key %q matches both %s and %s", k.name, source, rival)}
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
			// Read keyword arguments before positional ones, because a Celery chain passes the
			// previous task's result by position. Reorder only this flag's paths, to preserve the
			// user's order of flags. Don't move a keyword argument that was found by its value
			// instead of its name, because the name may mean something else in other tasks.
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
		// The same parameter can have different positions in different tasks. If the key can be
		// found only by its position in this task, the task needs its own rule.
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

// readKeywordsFirst creates a separate rule for a Celery task that passes its key by keyword, if
// the common rule would read a positional argument first. In a chain, that position holds the
// previous task's result and not the key.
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

// Path prefixes of a Celery task's positional and keyword arguments.
const (
	positionalArguments = "body.0."
	keywordArguments    = "body.1."
)

// isPositionalArg reports whether source is the path of a Celery positional argument, or of a value
// nested in one.
func isPositionalArg(source string) bool { return strings.HasPrefix(source, positionalArguments) }

// moveLast moves the paths for which isLast is true to the end of sources, preserving the order
// within both groups.
func moveLast(sources []string, isLast func(string) bool) {
	last := slices.DeleteFunc(slices.Clone(sources), func(source string) bool { return !isLast(source) })
	copy(sources[len(slices.DeleteFunc(sources, isLast)):], last)
}

// keywordName matches a valid name for a Python keyword argument.
var keywordName = regexp.MustCompile(`^[\pL_][\pL\w]*$`)

// addKeyword extends the rule of a Celery task that was observed with a positional key, so that the
// rule also finds the key as a keyword argument. The keyword is read first, because a chain passes
// the previous task's result in the first position. If the keyword already occurs in the rule's
// sampled jobs, the rule is left unchanged.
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

// orderSources chooses the order of each rule's key paths. A policy uses the first path that has a
// value, so each step picks the path that would give the fewest jobs the wrong key.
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

// sharedParameter returns the name of the Celery parameter that holds the key in all of the jobs,
// for use as [extractor.parameter]. It returns "" if there is no such parameter. It also returns ""
// if the name isn't needed, because no job's key is a positional argument that was found only by
// that name.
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

// locateByName returns, for each job, the path of the field or header whose name matches k.
func (e jobSamples) locateByName(k keyFlag) map[*traffic.Job]string {
	locations := map[*traffic.Job]string{}
	for _, j := range e.jobs {
		locations[j], _ = k.findIn(j)
	}
	return locations
}

// locateByValue finds k's key in jobs that carry it positionally or under a different name. For
// each kind of job, it picks the path with the most values that appear as the key in writes or in
// other jobs.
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
