package suggest

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
)

// keyFlag is the user's name for the target of jobs, as in --key SCOPE=THING:NAME.
type keyFlag struct {
	// text is the whole key, as the user has spelled it.
	text string
	// scope is the name or the pattern of a queue or a kind of job; empty for all jobs.
	scope string
	// valuePrefix is put before each value, so that order:7 and user:7 are two targets. It is empty, or ends with a colon.
	valuePrefix string
	// name is that of a field or a header, or a source.
	name string
}

var (
	// beforeName matches the part of a key before its name.
	beforeName = regexp.MustCompile(`^(?:(.+)=)?(\w[\w-]*:)?$`)
	// incompleteKey matches a key without a name, or with an empty scope.
	incompleteKey = regexp.MustCompile(`^\s*=|(^|=)[{}\s]*$`)
)

// CheckKeys returns an error for a key that lacks a part.
func CheckKeys(texts []string) error {
	if i := slices.IndexFunc(texts, incompleteKey.MatchString); i >= 0 {
		return fmt.Errorf("--key %q: write NAME or QUEUE=NAME or KIND=THING:NAME, such as order_id or ship=order:body.0.0", texts[i])
	}
	return nil
}

// parseKeyFlag splits a key. A field can have "=" or ":" in its name, so the longest name that the traffic has wins. A source may
// have the braces that it has in a policy. The name of a kind of job is that kind's key, unless a job has such a field.
func (s *suggestion) parseKeyFlag(text string) (k keyFlag) {
	seen, jobs := traffic.Fields{}, s.samplesFor(false, slices.Sorted(maps.Keys(s.Queues))...).jobs
	for _, j := range jobs {
		for source, v := range j.Fields {
			seen[source], seen[j.KeywordSource(source)] = v, v
		}
	}
	if i := slices.IndexFunc(jobs, keyFlag{scope: text}.appliesToKind); i >= 0 && matching(seen, keyFlag{name: text}.matchesSource) == nil {
		return keyFlag{text: text, scope: text, name: jobs[i].NameSource}
	}
	for _, to := range s.Writes {
		for _, w := range to.Writes {
			maps.Copy(seen, w.Fields)
		}
	}
	for i := range text {
		parts := beforeName.FindStringSubmatch(text[:i])
		if parts == nil {
			continue
		}
		for _, name := range []string{text[i:], strings.TrimPrefix(strings.Trim(text[i:], "{} "), "any:")} {
			if k = (keyFlag{text, parts[1], parts[2], name}); matching(seen, k.matchesSource) != nil {
				return k
			}
		}
	}
	return k
}

// appliesToQueue reports whether a key is for all jobs in the queue of a job.
func (k keyFlag) appliesToQueue(j *traffic.Job) bool {
	return k.scope == "" || k.scope == j.Queue || matches(strings.TrimSpace(k.scope), j.Queue)
}

// appliesToKind reports whether a key is for the kind of a job. The last words of its name are enough, as ship is for tasks.ship.
func (k keyFlag) appliesToKind(j *traffic.Job) bool {
	return j.Name != "" && !k.appliesToQueue(j) && (endsWithWords(j.Name, k.scope) || matches(k.scope, j.Name))
}

func (k keyFlag) appliesTo(j *traffic.Job) bool { return k.appliesToQueue(j) || k.appliesToKind(j) }

func endsWithWords(text, words string) bool {
	rest, ok := strings.CutSuffix(text, words)
	return ok && (rest == "" || strings.ContainsAny(rest[len(rest)-1:], `.:\`))
}

// keyFlagsFor returns the keys that are for any of some jobs.
func (s *suggestion) keyFlagsFor(jobs ...*traffic.Job) []keyFlag {
	return slices.DeleteFunc(slices.Clone(s.keyFlags), func(k keyFlag) bool { return !slices.ContainsFunc(jobs, k.appliesTo) })
}

var (
	// wholeSource matches a key that says where it is.
	wholeSource = regexp.MustCompile(`^(body|header|doc)\.`)
	// pathEscapes gives the names in a source their own spelling, and leaves out the step into a string.
	pathEscapes = strings.NewReplacer(`\\`, `\`, `\`, "", "."+policy.IntoJSON, "")
	// separators removes the parts in which order_id, orderId and x-order-id differ in lower case.
	separators = strings.NewReplacer(".x-", ".", "_", "", "-", "")
)

// matchesSource reports whether a source ends with the key.
func (k keyFlag) matchesSource(source string) bool {
	name := k.name
	if strings.HasPrefix(source, "header.") {
		source, name = strings.ToLower(source), strings.ToLower(name)
	}
	return endsWithWords(source, name) || endsWithWords(pathEscapes.Replace(source), name)
}

// resembles reports whether a source ends with the key in any spelling.
func (k keyFlag) resembles(source string) bool {
	return strings.HasSuffix(separators.Replace(strings.ToLower(source)), separators.Replace("."+strings.ToLower(k.name)))
}

// isArrayElement reports whether a source is an element of an array, as an argument without a name is.
func isArrayElement(source string) bool { return traffic.Integer.MatchString(traffic.NameOf(source)) }

// depthOf returns the number of levels of a source. Sources such as the queue and the name of a task count as the deepest, so
// that a field of the same name wins.
func depthOf(source string) int {
	return cmp.Or(strings.Count(strings.TrimPrefix(source, traffic.TaskHeader), "."), traffic.MaxFields)
}

// isRoutingKey reports whether a source is the routing key, or a word of it.
func isRoutingKey(source string) bool { return strings.HasPrefix(source, "routing_key") }

// matching returns the sources that match, those near the top first.
func matching(f traffic.Fields, match func(string) bool) (sources []string) {
	for source := range f {
		if match(source) {
			sources = append(sources, source)
		}
	}
	slices.SortFunc(sources, func(a, b string) int { return cmp.Or(depthOf(a)-depthOf(b), strings.Compare(a, b)) })
	return sources
}

// matchingIn is [matching] for a job, whose positional arguments also match by their names.
func matchingIn(j *traffic.Job, match func(string) bool) []string {
	return matching(j.Fields, func(source string) bool { return match(source) || j.Parameters != "" && match(j.KeywordSource(source)) })
}

// findIn returns the source of the key in a job; empty for none. rival is a source with another value that the user may mean as well.
func (k keyFlag) findIn(j *traffic.Job) (source, conflicting string) {
	sources := matchingIn(j, k.matchesSource)
	if sources == nil {
		sources = matchingIn(j, k.resembles)
	}
	if sources == nil {
		return "", ""
	}
	source = sources[0]
	if v := j.Fields[source]; isRoutingKey(source) && !v.Small() {
		// Another place with the same value also has it after a retry.
		return matching(j.Fields, func(other string) bool { return j.Fields[other] == v })[0], ""
	}
	for _, other := range sources {
		// The id at the top is often that of an envelope.
		if j.Fields[other] != j.Fields[source] && (depthOf(other) == depthOf(source) || k.name == "id") {
			return source, other
		}
	}
	return source, ""
}

// wasObserved reports whether a job has a key. Some job or write must spell it as the user does, so that a slip is noticed.
// Only the whole source of a keyword argument need not have been seen.
func (s *suggestion) wasObserved(k keyFlag) bool {
	for name, q := range s.ruleOf {
		named := slices.ContainsFunc(s.Queues[name].Jobs, func(j *traffic.Job) bool {
			return k.appliesTo(j) && matchingIn(j, k.matchesSource) != nil
		})
		written := slices.ContainsFunc(s.links[name], func(l writeLink) bool { return k.matchesSource(l.To) })
		keyword := strings.HasPrefix(k.name, keywordArguments)
		if named || (written || keyword) && slices.Contains(q.key.flags, k) {
			return true
		}
	}
	return false
}
