package policy

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxAlternatives is the maximum number of alternative templates for one component.
	maxAlternatives = 8
	// atWorkerSource is the special alternative that copies a component from the identity of the
	// worker's current job.
	atWorkerSource = "{in_hand}"
)

// component builds one of the seven components of an identity. It tries its templates in order and
// uses the first that finds a value.
type component struct {
	templates []Template
	// atWorker is set if the component falls back to the value from the worker's current job when
	// no template finds a value.
	atWorker bool
	// key is the field path that the templates read, if the rule uses the "key" shorthand. It is
	// empty if the rule uses "identity".
	key string
	// byPosition allows a job's key to be a positional argument of a Celery task; see
	// [lookup.orByPosition].
	byPosition bool
}

// literalComponent returns a component with a constant value.
func literalComponent(text string) component {
	return component{templates: []Template{{parts: []part{{literal: text}}}}}
}

// identityTemplate builds the seven components of an identity. The policy's defaults have already
// been merged in.
type identityTemplate [7]component

// fromBody reports whether any component is read from the document or the message body.
func (t *identityTemplate) fromBody() bool {
	return slices.ContainsFunc(t[:], func(c component) bool { return slices.ContainsFunc(c.templates, Template.fromBody) })
}

// render returns the component's value, or "" if the value must come from the worker's current job.
// Values that make poor keys, such as floats and dates, are used only if no other field has a
// value; see [IsFallbackKey]. They still take precedence over a constant and over {in_hand}.
func (c component) render(get lookup) (string, *ResolveError) {
	if c.byPosition {
		get = get.orByPosition
	}
	if places := c.sourceTemplates(); len(places) > 1 {
		text, err := component{templates: places, key: c.key}.first(get.withoutFallback)
		if err == nil || !err.missing {
			return text, err
		}
	}
	return c.first(get)
}

// sourceTemplates returns the component's templates without the constant, if there is one. The
// parser only allows a constant as the last template.
func (c component) sourceTemplates() []Template {
	last := len(c.templates) - 1
	if last >= 0 && !c.templates[last].uses(func(source) bool { return true }) {
		return c.templates[:last]
	}
	return c.templates
}

// withoutFallback reads a source, but treats fallback keys (see [IsFallbackKey]) and empty strings
// as missing.
func (get lookup) withoutFallback(s source) (string, error) {
	s.skipsFallback = true
	return get.notEmpty(s)
}

// first renders the first template that finds a value. It moves on to the next template only if a
// value is missing. A malformed value is an error, because a write with a malformed key must not
// fall through to another key's lease.
func (c component) first(get lookup) (string, *ResolveError) {
	var missing []ResolveError
	for i, t := range c.templates {
		read := get
		if c.atWorker || i < len(c.templates)-1 {
			read = get.notEmpty
		}
		text, src, err := t.render(read)
		problem, _ := errors.AsType[sourceProblem](err)
		switch {
		case problem.missing():
			missing = append(missing, ResolveError{Source: src, Problem: err.Error() + indexHint(src)})
		case err != nil && c.key != "":
			return "", &ResolveError{Problem: c.key + " " + err.Error()}
		case err != nil:
			return "", &ResolveError{Source: src, Problem: err.Error()}
		case text == "":
			missing = append(missing, ResolveError{Problem: "evaluates to an empty string"})
		default:
			return text, nil
		}
	}
	if c.atWorker {
		return "", nil
	}
	if c.key != "" {
		return "", keyError(c.key, missing, c.byPosition && get.hasUnnamedArguments(), c.byPosition)
	}
	all := missing[0]
	all.missing = true
	for _, e := range missing[1:] {
		all.Problem += "; " + e.cause()
	}
	return "", &all
}

// notEmpty reads a source, but treats an empty string as missing. Otherwise a hashed source would
// turn the empty string into a valid value, and the next alternative would never be tried.
func (get lookup) notEmpty(s source) (string, error) {
	v, err := get(s)
	if err == nil && v == "" {
		return "", problemAbsent
	}
	return v, err
}

// indexHint returns a suffix for an error message if source seems to use brackets as an array
// index, and "" otherwise. In a path, brackets are just part of the field name.
func indexHint(source string) string {
	if strings.Contains(source, "[") && !strings.HasPrefix(source, "routing_key") {
		return " (array indexes are written with dots, as in body.urls.0)"
	}
	return ""
}

// decide builds the identity of a write or job from the template t. If any component must be copied
// from the worker's current job, the identity is incomplete and the verdict is [AtWorker].
func (p *Policy) decide(rule string, t *identityTemplate, get lookup) (Decision, error) {
	deny := func(e *ResolveError) (Decision, error) {
		e.Rule = rule
		return Decision{Rule: rule, Reason: e.Error()}, e
	}
	var id leaseclient.Identity
	var open []*string
	for i, field := range componentsOf(&id) {
		text, e := t[i].render(get)
		if e != nil {
			e.Component = ifElse(t[i].key != "", keyField, componentNames[i])
			return deny(e)
		}
		if text == "" {
			// Use a valid placeholder, so that the other components can be validated.
			text, open = p.classes[0], append(open, field)
		}
		*field = text
	}
	id, err := id.Normalize()
	if err != nil {
		return deny(resolveErrorOf(err))
	}
	if !slices.Contains(p.classes, id.OperationClass) {
		return deny(&ResolveError{Component: "operation_class", Problem: "is not one of the classes in FENCERIDER_OPERATION_CLASSES"})
	}
	if len(open) == 0 {
		return Decision{Verdict: Fenced, Identity: id, Rule: rule}, nil
	}
	for _, field := range open {
		*field = ""
	}
	return Decision{Verdict: AtWorker, known: id, Rule: rule}, nil
}

// resolveErrorOf converts an identity validation error into a [ResolveError] that names the invalid
// component.
func resolveErrorOf(err error) *ResolveError {
	if e, ok := errors.AsType[*leaseclient.InvalidError](err); ok {
		return &ResolveError{Component: e.Field, Problem: "the value is invalid unless the rule uses {any:<source>}: " + e.Reason}
	}
	return &ResolveError{Component: "identity", Problem: "is not valid"}
}

// Fits reports whether a lease with the identity id could cover the write. For the verdict
// [Fenced], the identities must be equal. For [AtWorker], only the components that the write itself
// supplies are compared, and there may be none.
func (d Decision) Fits(id leaseclient.Identity) bool {
	if d.Verdict == Fenced {
		return id == d.Identity
	}
	have := componentsOf(&id)
	for i, want := range componentsOf(&d.known) {
		if *want != "" && *want != *have[i] {
			return false
		}
	}
	return true
}

// component parses an identity component, which is either one template or a list of alternatives.
func (p *parser) component(n *yaml.Node, at string, where side) component {
	items := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		items = n.Content
	}
	var c component
	if len(items) == 0 || len(items) > maxAlternatives {
		p.problem(n, at, "must list 1 to %d alternatives", maxAlternatives)
		return c
	}
	final := false
	for _, item := range items {
		s, ok := p.text(item, at)
		switch {
		case !ok:
		case final:
			p.problem(item, at, "%q is never reached, because an earlier alternative always has a value", s)
		case s == atWorkerSource && where&(couchSide|rabbitSide) != 0:
			c.atWorker, final = true, true
		default:
			t, err := parseTemplate(s, where)
			if err != nil {
				p.problem(item, at, "%v", err)
				continue
			}
			if _, final = t.Literal(); final {
				p.warnOfMissingBraces(item, at, s)
			}
			if err := t.satisfiable(); err != nil && !final {
				p.reportIneffective(item, at, err)
			}
			p.checkHeaders(item, at, t)
			c.templates = append(c.templates, t)
		}
	}
	return c
}

// identity parses a rule's "identity" mapping and fills in the defaults.
func (p *parser) identity(n *yaml.Node, at string, where side) *identityTemplate {
	m := p.object(n, at, componentNames[:]...)
	if m == nil {
		return nil
	}
	return p.completeIdentity(p.defaults, m, n, at, where)
}

// completeIdentity overlays the components that a rule sets in m onto t, and uses "default" for any
// that are still unset. A missing target_id is an error.
func (p *parser) completeIdentity(t identityTemplate, m map[string]*yaml.Node, n *yaml.Node, at string, where side) *identityTemplate {
	for i, name := range componentNames {
		switch {
		case m[name] != nil:
			t[i] = p.component(m[name], at+"."+name, where)
			p.recordComponent(name)
		case len(t[i].templates) > 0:
		case name == "workflow_name" || name == "operation_class":
			t[i] = literalComponent(leaseclient.DefaultComponent)
		case name == "target_id":
			p.problem(n, at, "%s is missing; set it here or under defaults", name)
		default:
			t[i] = literalComponent(leaseclient.DefaultComponent)
			p.omitted = append(p.omitted, omission{n, at, name})
		}
	}
	if err := t.checkLiterals(p.policy.classes); err != nil {
		p.problem(n, at, "%v", err)
	}
	return &t
}

// checkLiterals validates the constant components, so that a mistake is reported when the policy is
// loaded instead of on the first write.
func (t *identityTemplate) checkLiterals(classes []string) error {
	var probe leaseclient.Identity
	for i, field := range componentsOf(&probe) {
		*field = classes[0]
		for _, alternative := range t[i].templates {
			if text, ok := alternative.Literal(); ok {
				*field = text
			}
		}
	}
	canonical, err := probe.Normalize()
	if err == nil && !slices.Contains(classes, canonical.OperationClass) {
		return fmt.Errorf("operation_class %q is not one of this deployment's operation classes: %s",
			canonical.OperationClass, strings.Join(classes, ", "))
	}
	return err
}
