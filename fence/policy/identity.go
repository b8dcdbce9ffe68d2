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
	// maxAlternatives bounds the templates of one component.
	maxAlternatives = 8
	// atWorkerSource is the alternative that takes a component from the job that the worker has in hand.
	atWorkerSource = "{in_hand}"
)

// component builds one part of an identity from the first of its templates that finds a value.
type component struct {
	templates []Template
	// atWorker takes the component from the job in hand if no template finds a value.
	atWorker bool
	// key is the field that the templates read, if the rule spells them as a key.
	key string
	// byPosition lets the key of a job be a positional argument; see [lookup.orByPosition].
	byPosition bool
}

// literalComponent is a component that reads nothing.
func literalComponent(text string) component {
	return component{templates: []Template{{parts: []part{{literal: text}}}}}
}

// identityTemplate builds an identity; defaults are merged in already.
type identityTemplate [7]component

// fromBody reports whether any component reads the worker's payload.
func (t *identityTemplate) fromBody() bool {
	return slices.ContainsFunc(t[:], func(c component) bool { return slices.ContainsFunc(c.templates, Template.fromBody) })
}

// render returns the text of a component, or an empty text if the job in hand supplies it. A minor key comes after the keys
// of all other places, and before a constant or the job in hand.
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

// sourceTemplates returns the templates that have sources. Only the last template can be a constant.
func (c component) sourceTemplates() []Template {
	last := len(c.templates) - 1
	if last >= 0 && !c.templates[last].uses(func(source) bool { return true }) {
		return c.templates[:last]
	}
	return c.templates
}

// withoutFallback takes a minor key and an empty text for absent ones.
func (get lookup) withoutFallback(s source) (string, error) {
	s.skipsFallback = true
	return get.notEmpty(s)
}

// first renders the first template that finds a value. Only a missing value leads to the next template: a write with a
// malformed target must not get the lease of another target.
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
			missing = append(missing, ResolveError{Problem: "comes out empty"})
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

// notEmpty takes an empty text for an absent one. Its hash would otherwise hide the next alternative.
func (get lookup) notEmpty(s source) (string, error) {
	v, err := get(s)
	if err == nil && v == "" {
		return "", problemAbsent
	}
	return v, err
}

// indexHint returns advice for a path that uses brackets as an index. Brackets are part of a field's name.
func indexHint(source string) string {
	if strings.Contains(source, "[") && !strings.HasPrefix(source, "routing_key") {
		return " (elements of arrays are written with dots, as in body.urls.0)"
	}
	return ""
}

// decide builds the identity of a write. The verdict is [AtWorker] if the job in hand supplies a component.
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
		return deny(&ResolveError{Component: "operation_class", Problem: "is not one of this deployment's operation classes"})
	}
	if len(open) == 0 {
		return Decision{Verdict: Fenced, Identity: id, Rule: rule}, nil
	}
	for _, field := range open {
		*field = ""
	}
	return Decision{Verdict: AtWorker, known: id, Rule: rule}, nil
}

// resolveErrorOf says which component of a resolved identity is not canonical.
func resolveErrorOf(err error) *ResolveError {
	if e, ok := errors.AsType[*leaseclient.InvalidError](err); ok {
		return &ResolveError{Component: e.Field, Problem: "needs {any:<source>} in the policy for this text: " + e.Reason}
	}
	return &ResolveError{Component: "identity", Problem: "is not valid"}
}

// Fits reports whether an identity has every component that a write names. With the verdict [AtWorker], a write names only
// some components, or none.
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

// component reads one template, or a list of alternatives.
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
			p.problem(item, at, "%q is never reached, the alternative before it always has a value", s)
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

// identity reads the components of an identity and fills in the defaults.
func (p *parser) identity(n *yaml.Node, at string, where side) *identityTemplate {
	m := p.object(n, at, componentNames[:]...)
	if m == nil {
		return nil
	}
	return p.completeIdentity(p.defaults, m, n, at, where)
}

// completeIdentity adds the components that a rule names to an identity, and "default" for those that it still lacks.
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
			p.problem(n, at, "%s is missing, here and in defaults", name)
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

// checkLiterals validates the constant components, so that a mistake shows before the first write.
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
		return fmt.Errorf("operation_class %q is not one of this deployment's: %s", canonical.OperationClass, strings.Join(classes, ", "))
	}
	return err
}
