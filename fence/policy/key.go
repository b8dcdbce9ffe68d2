package policy

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/celery"
)

// keyField is the name of the "key" field of a rule. It is shorthand for an identity whose
// target_id is read from one field of the document or message.
const keyField = "key"

// jobDefaults are the settings that the "key" shorthand implies in a job rule. The rule can
// override them.
var jobDefaults = []struct{ name, value string }{
	{"acquire", acquireOnDelivery},
	{"retry_and_reply", "with_job"},
	{"yield_after", "10m"},
}

// KeyFor converts a job source such as body.order_id to the equivalent value of a rule's "key"
// field. It returns "" if the shorthand can't express the source, or if the value would cause a
// parser warning.
func KeyFor(source string) string {
	path, inBody := strings.CutPrefix(source, "body.")
	key, probe := strings.TrimPrefix(path, "1."), parser{policy: &Policy{}}
	probe.warnOfSpelling(&yaml.Node{}, "", key, "")
	return ifElse(inBody && probe.policy.warnings == nil, key, "")
}

// KeyOf returns the policy fields that a rule's "key" shorthand expands to, for display. It returns
// "" if the rule doesn't use the shorthand.
func (p *Policy) KeyOf(rule string) string {
	if p == nil {
		return ""
	}
	return strings.Join(slices.Sorted(slices.Values(p.keys[rule])), ", ")
}

// recordLongForm records one of the policy fields that a rule's "key" shorthand expands to; see
// [Policy.KeyOf].
func (p *parser) recordLongForm(rule, name, value string) {
	if p.policy.keys == nil {
		p.policy.keys = map[string][]string{}
	}
	p.policy.keys[rule] = append(p.policy.keys[rule], name+": "+value)
}

// implyJobDefaults adds [jobDefaults] to the fields m of a job rule that uses the "key" shorthand.
func (p *parser) implyJobDefaults(m map[string]*yaml.Node, rule string) {
	key, acquire := m[keyField], m["acquire"]
	if key == nil {
		return
	}
	if acquire != nil && keyword(acquire.Value) == "worker" {
		p.problem(acquire, rule+".acquire", "must be %s in a rule with key, because the key is read from the job's body on delivery",
			acquireOnDelivery)
		delete(m, "acquire")
	}
	for _, d := range jobDefaults {
		if m[d.name] == nil {
			m[d.name] = &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: d.value, Line: key.Line}
			p.recordLongForm(rule, d.name, d.value)
		}
	}
}

// keyIdentity parses a rule's "key" shorthand and returns the identity template that it expands to.
func (p *parser) keyIdentity(n *yaml.Node, rule string, where side) *identityTemplate {
	at := join(rule, keyField)
	t := p.defaults
	// Start with a placeholder, so that an invalid key doesn't also cause errors about a missing
	// identity in the rule's other fields.
	t[keyIndex] = literalComponent("invalid")
	if n.Kind == yaml.SequenceNode {
		p.problem(n, at, `must be a single field; to combine several fields, use identity instead, `+
			`as in {target_id: "{any:%[1]s.tenant_id}:{any:%[1]s.order_id}"}`,
			ifElse(where == couchSide, "doc", "body"))
		return &t
	}
	field, ok := p.text(n, at)
	if !ok {
		return &t
	}
	field = strings.TrimSpace(field)
	// Celery sends the keyword arguments as the second element of the body.
	roots := []string{"body", "body.1"}
	if where == couchSide {
		roots = []string{"doc"}
	}
	keyComponent := component{key: field, byPosition: where == deliverySide}
	var sources []string
	for _, root := range roots {
		source := "{any:" + root + "." + field + "}"
		template, err := parseTemplate(source, couchSide|messageSides)
		if err != nil || strings.ContainsAny(field, "{}") {
			p.problem(n, at, "must be a field name or path, such as order_id or order.id; for any other source, use identity instead")
			return &t
		}
		keyComponent.templates, sources = append(keyComponent.templates, template), append(sources, fmt.Sprintf("%q", source))
	}
	p.warnOfSpelling(n, at, field, roots[0])
	p.recordKey(n, at, keyComponent, where)
	p.recordLongForm(rule, "identity", "{target_id: ["+strings.Join(sources, ", ")+"]}")
	t[keyIndex] = keyComponent
	return p.completeIdentity(t, nil, n, at, where)
}

// orByPosition reads a source, and falls back to the positional argument if the source is a Celery
// keyword argument that is missing. The position comes from the header in which the producer lists
// the parameter names. The keyword takes precedence, because a retry can copy that header but pass
// different arguments.
func (get lookup) orByPosition(s source) (string, error) {
	text, err := get(s)
	if isKeyword := len(s.path) > 1 && s.path[0] == "1"; !isKeyword || !errors.Is(err, problemAbsent) {
		return text, err
	}
	names, _ := get(source{kind: sourceHeader, name: celery.ParametersHeader})
	position, named := celery.ParameterIndex(names, s.path[1])
	if !named {
		return text, err
	}
	s.path = append([]string{"0", strconv.Itoa(position)}, s.path[2:]...)
	return get(s)
}

// problemPositional explains a missing key in a Celery task that has positional arguments but no
// header with their names; see [lookup.hasUnnamedArguments].
const problemPositional = "is not a keyword argument, and the producer didn't send the names of the positional arguments"

// hasUnnamedArguments reports whether the job is a Celery task that has positional arguments, but
// no header that lists their names.
func (get lookup) hasUnnamedArguments() bool {
	task, _ := get(source{kind: sourceHeader, name: celery.NameHeader})
	names, _ := get(source{kind: sourceHeader, name: celery.ParametersHeader})
	if task == "" || names != "" {
		return false
	}
	_, err := get(source{kind: sourceBody, path: []string{"0", "0"}})
	return err == nil || errors.Is(err, problemKind)
}

// textOfStep matches the parenthesized argument of a path segment such as after(:). The argument
// can contain any characters.
var textOfStep = regexp.MustCompile(`\([^)]*\)`)

// warnOfSpelling warns if a rule's "key" seems to be written in another syntax, such as JSONPath.
// This is only a warning, because a field could really have that name.
func (p *parser) warnOfSpelling(n *yaml.Node, at, field, root string) {
	path := textOfStep.ReplaceAllString(field, "")
	first := strings.ToLower(path[:strings.IndexAny(path+".", ".[:")])
	under := func(names ...string) bool { return len(first) < len(path) && slices.Contains(names, first) }
	switch head, tail, _ := strings.Cut(field, "."); {
	case strings.ContainsAny(path, ",;|+& "):
		p.warn(n, at, "%q is treated as a single field name; to combine several fields, use identity instead of key", field)
	case tail != "" && (head == "body" || head == "doc"):
		p.warn(n, at, "%q looks inside a field named %q; key doesn't take that prefix, so you probably mean %q", field, head, tail)
	case under("header", "headers", "properties"), first == "routing_key", strings.HasPrefix(first, "x-"):
		p.warn(n, at, "%q is read as the field %s.%s; to read a header or the routing key, use identity instead of key",
			field, root, field)
	case under("args", "kwargs"):
		p.warn(n, at, "%q looks inside a JSON field named %q; if your jobs have that field, ignore this warning, "+
			"but for a Celery task, write only the parameter name, such as order_id", field, first)
	case under("$", "@"), strings.ContainsAny(path, "/*"):
		p.warn(n, at, "%q looks like JSONPath or a JSON pointer, which aren't supported; "+
			"separate field names with dots, as in order.id", field)
	case strings.ContainsAny(path, "=:"):
		p.warn(n, at, "%q is treated as a single field name, because = and : are only special in `fencerider policy suggest --key`; "+
			`write only the field name, and use "when" to select a kind of job`, field)
	case strings.Contains(path, "["):
		p.warn(n, at, "brackets are treated as part of the field name; array indexes are written with dots, as in urls.0")
	}
}

// keyError builds the error for a "key" field that wasn't found. missing holds one error for each
// location that was searched, and the first error that says more than "not there" is reported.
func keyError(key string, missing []ResolveError, mayBePositional, ofJob bool) *ResolveError {
	var specific string
	for _, e := range missing {
		inOtherPlace := strings.HasPrefix(e.Problem, string(problemAbsent)) || strings.HasPrefix(e.Problem, string(problemNotObject))
		if !inOtherPlace && e.Source != "" {
			specific = cmp.Or(specific, e.Problem)
		}
	}
	if mayBePositional {
		specific = cmp.Or(specific, problemPositional)
	}
	if ofJob && isIDProperty(key) {
		specific = cmp.Or(specific, fmt.Sprintf("%s from the body; to read the AMQP property instead, use an identity with {%s}",
			problemAbsent, key))
	}
	return &ResolveError{Problem: key + " " + cmp.Or(specific, string(problemAbsent)), missing: true}
}

// readsAllSourcesOf reports whether c uses the "key" shorthand and includes every template of
// other. If so, replacing other with c doesn't move jobs to different locks.
func (c component) readsAllSourcesOf(other component) bool {
	unread := func(t Template) bool {
		return !slices.ContainsFunc(c.templates, func(own Template) bool { return reflect.DeepEqual(own, t) })
	}
	return c.key != "" && !slices.ContainsFunc(other.templates, unread)
}
