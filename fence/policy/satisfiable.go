package policy

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/unicode/norm"

	"github.com/starintel/fencerider/leaseclient"
)

// maxAMQPName is the longest name of a queue or an exchange.
const maxAMQPName = 255

// errVariable refuses a variable that a shell or a deployment tool should have replaced.
var errVariable = errors.New("has ${...}, but no variables are replaced here; a source of an identity has no $, as in {body.id}")

// ErrNeverMatches marks a pattern that is well-formed and matches nothing.
var ErrNeverMatches = errors.New("can never match")

// reportIneffective notes a text with which a rule can never apply, and reports whether the file is accepted with it.
func (p *parser) reportIneffective(n *yaml.Node, at string, why error) bool {
	if !p.lenient {
		p.problem(n, at, "%v", why)
	} else if len(p.policy.ineffective) < maxProblems {
		p.policy.ineffective = append(p.policy.ineffective, fmt.Sprintf("line %d: %s: %v", n.Line, at, why))
	}
	return p.lenient
}

// IneffectiveRules says where and why rules of the policy can never apply.
func (p *Policy) IneffectiveRules() []string { return p.ineffective }

var databaseName = regexp.MustCompile(`^[a-z_][a-z0-9_$()+/-]*$`)

// IsDatabase reports whether a text can be the name of a database.
func IsDatabase(name string) bool {
	return len(name) <= maxPatternBytes && databaseName.MatchString(name)
}

// sample returns a name that the pattern matches, with a letter for each wildcard. If that name is invalid, every match is.
func (g Glob) sample() string {
	var b strings.Builder
	for _, t := range g.tokens {
		if t.kind != globRune {
			t.r = 'a'
		}
		b.WriteRune(t.r)
	}
	return b.String()
}

// matchesDatabase says why a pattern matches no database.
func matchesDatabase(g Glob) error {
	if g.raw != "" && !IsDatabase(g.sample()) {
		return errors.New("a database begins with a lower-case letter, and has only these, digits and _ $ ( ) + - /; " +
			"the wildcards are * and ?")
	}
	return nil
}

// matchesDocument says why a pattern matches no id.
func matchesDocument(g Glob) error {
	start, wild := g.raw, strings.IndexAny(g.raw, "*?")
	if wild >= 0 {
		start = start[:wild]
	}
	below := func(prefix string) bool {
		return strings.HasPrefix(start, prefix) || wild >= 0 && strings.HasPrefix(prefix, start)
	}
	if g.raw == "" || g.reserved() && !below("_design/") && !below("_local/") {
		return errors.New("an id is not empty, and begins with _ only as _design/ or _local/")
	}
	return nil
}

// matchesQueue says why a pattern matches no queue.
func matchesQueue(g Glob) error {
	if len(g.sample())-strings.Count(g.raw, "*") > maxAMQPName {
		return fmt.Errorf("a name has at most %d bytes", maxAMQPName)
	}
	return nil
}

// matchesExchange says why a pattern matches no exchange.
func matchesExchange(g Glob) error {
	if g.raw == "amq.default" || g.raw == "(AMQP default)" {
		return errors.New(`clients call the default exchange ""`)
	}
	return matchesQueue(g)
}

// componentProblem says why a text is no component of an identity.
func componentProblem(text string) error {
	// The space keeps an empty text from its default.
	_, err := (*Policy)(nil).Complete(leaseclient.Identity{TargetID: " " + text}).Normalize()
	if e, ok := errors.AsType[*leaseclient.InvalidError](err); ok {
		return errors.New(e.Reason)
	}
	return err
}

// satisfiable says why a template gives no component, whatever its sources hold.
func (t Template) satisfiable() error {
	sample, _, _ := t.render(func(source) (string, error) { return "a", nil })
	if err := componentProblem(sample); err != nil {
		return fmt.Errorf("can never be a component: %w; {any:<source>} makes one of any text", err)
	}
	return nil
}

// pathInHeader matches the name of a header that goes on like a path into the header's text.
var pathInHeader = regexp.MustCompile(`\.(json\(\)|(before|after)\(.+\))(\.|$)`)

// checkHeader notes a source that is meant to read a part of a header. The path is taken for a part of the header's name. It cannot
// be given a meaning, since a job would get another lock where the source is one of several alternatives.
func (p *parser) checkHeader(n *yaml.Node, at string, s *source) {
	if s != nil && s.kind == sourceHeader && pathInHeader.MatchString(s.name) {
		p.reportIneffective(n, at, fmt.Errorf("{%s} never finds a value: a header is read as a whole, so this is the header named %q; "+
			"send the value in a header of its own, or in the body", s.raw, s.name))
	}
}

// checkHeaders is checkHeader for each source of a template.
func (p *parser) checkHeaders(n *yaml.Node, at string, t Template) {
	for _, part := range t.parts {
		p.checkHeader(n, at, part.source)
	}
}

// ParseComponentGlob compiles a pattern over a component of an identity. The pattern is case-insensitive, as identities are,
// and {any:TEXT} is the target of that text. A pattern that matches no component is refused.
func ParseComponentGlob(pattern string) (Glob, error) {
	if strings.Contains(pattern, "${") {
		return Glob{}, fmt.Errorf("%w: it %w", ErrNeverMatches, errVariable)
	}
	if _, err := ParseGlob(pattern); err != nil && leaseclient.ExpandTarget(pattern) == pattern {
		return Glob{}, err // before a change of case hides bytes that are no text
	}
	g, err := ParseGlob(strings.ToLower(norm.NFC.String(leaseclient.ExpandTarget(strings.TrimSpace(pattern)))))
	if err != nil {
		return Glob{}, err
	}
	if err := componentProblem(g.sample()); err != nil {
		return Glob{}, fmt.Errorf("%w: %w; {any:TEXT} is the target of any text", ErrNeverMatches, err)
	}
	return g, nil
}
