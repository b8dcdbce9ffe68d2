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

// keyFlag is a parsed --key flag, which tells where jobs carry their key. Its full form is
// SCOPE=PREFIX:NAME, and only NAME is required.
type keyFlag struct {
	// text is the flag's value exactly as the user typed it.
	text string
	// scope is the name or pattern of the queue or kind of job that the flag applies to. It is
	// empty if the flag applies to all jobs.
	scope string
	// valuePrefix is prepended to each key value, so that order:7 and user:7 are different keys. It
	// is either empty or ends with a colon.
	valuePrefix string
	// name is the name of a field or header, or a full path such as body.order.id.
	name string
}

var (
	// beforeName matches the optional "SCOPE=" and "PREFIX:" parts at the start of a --key flag.
	beforeName = regexp.MustCompile(`^(?:(.+)=)?(\w[\w-]*:)?$`)
	// incompleteKey matches a --key flag that has no name, or has nothing before its "=".
	incompleteKey = regexp.MustCompile(`^\s*=|(^|=)[{}\s]*$`)
)

// CheckKeys returns an error if any of the --key values has no name or an empty scope.
func CheckKeys(texts []string) error {
	if i := slices.IndexFunc(texts, incompleteKey.MatchString); i >= 0 {
		return fmt.Errorf("--key %q is incomplete; use NAME, QUEUE=NAME or KIND=THING:NAME, "+
			"for example order_id or ship=order:order_id", texts[i])
	}
	return nil
}

// parseKeyFlag splits a --key value into its scope, prefix and name. Field names can contain "="
// and ":", so it picks the split with the longest name that occurs in the samples. The name may be
// in braces, as in a policy.
//
// If the value is the name of a kind of job, and no job has a field of that name, the kind's name
// itself becomes the key of those jobs.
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

// appliesToQueue reports whether the flag applies to every job in j's queue.
func (k keyFlag) appliesToQueue(j *traffic.Job) bool {
	return k.scope == "" || k.scope == j.Queue || matches(strings.TrimSpace(k.scope), j.Queue)
}

// appliesToKind reports whether the flag is scoped to j's kind of job. The scope can be just the
// last words of the kind's name, so ship matches tasks.ship.
func (k keyFlag) appliesToKind(j *traffic.Job) bool {
	return j.Name != "" && !k.appliesToQueue(j) && (endsWithWords(j.Name, k.scope) || matches(k.scope, j.Name))
}

func (k keyFlag) appliesTo(j *traffic.Job) bool { return k.appliesToQueue(j) || k.appliesToKind(j) }

func endsWithWords(text, words string) bool {
	rest, ok := strings.CutSuffix(text, words)
	return ok && (rest == "" || strings.ContainsAny(rest[len(rest)-1:], `.:\`))
}

// keyFlagsFor returns the --key flags that apply to at least one of the jobs.
func (s *suggestion) keyFlagsFor(jobs ...*traffic.Job) []keyFlag {
	return slices.DeleteFunc(slices.Clone(s.keyFlags), func(k keyFlag) bool { return !slices.ContainsFunc(jobs, k.appliesTo) })
}

var (
	// wholeSource matches a key name that is given as a full path, such as body.order_id.
	wholeSource = regexp.MustCompile(`^(body|header|doc)\.`)
	// pathEscapes removes the backslash escapes and json() segments from a path, so that it can be
	// compared with a field name as the user would type it.
	pathEscapes = strings.NewReplacer(`\\`, `\`, `\`, "", "."+policy.IntoJSON, "")
	// separators normalizes lowercased names, so that order_id, orderId and x-order-id compare
	// equal.
	separators = strings.NewReplacer(".x-", ".", "_", "", "-", "")
)

// matchesSource reports whether the path source ends with the flag's name. Header names are
// compared case-insensitively.
func (k keyFlag) matchesSource(source string) bool {
	name := k.name
	if strings.HasPrefix(source, "header.") {
		source, name = strings.ToLower(source), strings.ToLower(name)
	}
	return endsWithWords(source, name) || endsWithWords(pathEscapes.Replace(source), name)
}

// resembles is a looser matchesSource that ignores case, underscores, hyphens and an "x-" prefix.
func (k keyFlag) resembles(source string) bool {
	return strings.HasSuffix(separators.Replace(strings.ToLower(source)), separators.Replace("."+strings.ToLower(k.name)))
}

// isArrayElement reports whether the path source ends in an array index, as the path of a
// positional argument does.
func isArrayElement(source string) bool { return traffic.Integer.MatchString(traffic.NameOf(source)) }

// depthOf returns the nesting depth of the path source. Message metadata, such as the queue or the
// task name, counts as deepest, so that a body field with the same name takes precedence.
func depthOf(source string) int {
	return cmp.Or(strings.Count(strings.TrimPrefix(source, traffic.TaskHeader), "."), traffic.MaxFields)
}

// isRoutingKey reports whether source refers to the routing key or to one of its words.
func isRoutingKey(source string) bool { return strings.HasPrefix(source, "routing_key") }

// matching returns the paths in f for which match is true, least deeply nested first.
func matching(f traffic.Fields, match func(string) bool) (sources []string) {
	for source := range f {
		if match(source) {
			sources = append(sources, source)
		}
	}
	slices.SortFunc(sources, func(a, b string) int { return cmp.Or(depthOf(a)-depthOf(b), strings.Compare(a, b)) })
	return sources
}

// matchingIn is like [matching] for a job's fields, but also matches a positional argument by its
// parameter name.
func matchingIn(j *traffic.Job, match func(string) bool) []string {
	return matching(j.Fields, func(source string) bool { return match(source) || j.Parameters != "" && match(j.KeywordSource(source)) })
}

// findIn returns the path at which the flag's key appears in j, or "" if it doesn't appear. If the
// name is ambiguous, conflicting is another matching path that holds a different value.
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
		// Prefer a field or header with the same value, because a retry can change the routing key.
		return matching(j.Fields, func(other string) bool { return j.Fields[other] == v })[0], ""
	}
	for _, other := range sources {
		// The name "id" is ambiguous even across nesting levels, because a top-level id often
		// identifies the envelope and not the entity that the job works on.
		if j.Fields[other] != j.Fields[source] && (depthOf(other) == depthOf(source) || k.name == "id") {
			return source, other
		}
	}
	return source, ""
}

// wasObserved reports whether any sampled job has the key that the --key flag k describes. To catch
// typos, it requires a field of a job or a write to be spelled exactly like the name in the flag. A
// full path to a Celery keyword argument is exempt, and doesn't have to appear in the samples.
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
