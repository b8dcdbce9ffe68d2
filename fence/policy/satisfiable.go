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

// maxAMQPName is the maximum length of a queue or exchange name, in bytes.
const maxAMQPName = 255

// errVariable reports a ${...} placeholder that a shell or deployment tool should have expanded.
var errVariable = errors.New("contains ${...}, but variables aren't expanded in this file; " +
	"to read a value from a job or write, omit the $, as in {body.id}")

// ErrNeverMatches reports a pattern that is syntactically valid but can't match any valid name.
var ErrNeverMatches = errors.New("can never match")

// reportIneffective reports a value that prevents its rule from ever applying. In lenient mode it
// adds the value to [Policy.IneffectiveRules] and returns true. Otherwise it records an error and
// returns false.
func (p *parser) reportIneffective(n *yaml.Node, at string, why error) bool {
	if !p.lenient {
		p.problem(n, at, "%v", why)
	} else if len(p.policy.ineffective) < maxProblems {
		p.policy.ineffective = append(p.policy.ineffective, fmt.Sprintf("line %d: %s: %v", n.Line, at, why))
	}
	return p.lenient
}

// IneffectiveRules describes each rule that can never apply, with its location and the reason. It
// is empty unless the policy was parsed with [ParseOptions.Lenient].
func (p *Policy) IneffectiveRules() []string { return p.ineffective }

var databaseName = regexp.MustCompile(`^[a-z_][a-z0-9_$()+/-]*$`)

// IsDatabase reports whether name is a valid CouchDB database name.
func IsDatabase(name string) bool {
	return len(name) <= maxPatternBytes && databaseName.MatchString(name)
}

// sample returns an example of a name that the pattern matches, with "a" in place of each wildcard.
// If the example is an invalid name, so is every other match.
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

// matchesDatabase returns an error if the pattern can't match any valid database name.
func matchesDatabase(g Glob) error {
	if g.raw != "" && !IsDatabase(g.sample()) {
		return errors.New("a database name must begin with a lowercase letter and contain only a-z, 0-9 and _ $ ( ) + - /; " +
			"the wildcards are * and ?")
	}
	return nil
}

// matchesDocument returns an error if the pattern can't match any valid document ID.
func matchesDocument(g Glob) error {
	start, wild := g.raw, strings.IndexAny(g.raw, "*?")
	if wild >= 0 {
		start = start[:wild]
	}
	below := func(prefix string) bool {
		return strings.HasPrefix(start, prefix) || wild >= 0 && strings.HasPrefix(prefix, start)
	}
	if g.raw == "" || g.reserved() && !below("_design/") && !below("_local/") {
		return errors.New("a document ID can't be empty, and can only begin with _ if it begins with _design/ or _local/")
	}
	return nil
}

// matchesQueue returns an error if the pattern can't match any valid queue name.
func matchesQueue(g Glob) error {
	if len(g.sample())-strings.Count(g.raw, "*") > maxAMQPName {
		return fmt.Errorf("a queue or exchange name can't be longer than %d bytes", maxAMQPName)
	}
	return nil
}

// matchesExchange returns an error if the pattern can't match any exchange name that a client would
// send.
func matchesExchange(g Glob) error {
	if g.raw == "amq.default" || g.raw == "(AMQP default)" {
		return errors.New(`write "" for the default exchange, because that is the name that clients send`)
	}
	return matchesQueue(g)
}

// componentProblem returns an error if text isn't a valid identity component.
func componentProblem(text string) error {
	// Prepend a space, so that Complete doesn't replace an empty string with the default.
	_, err := (*Policy)(nil).Complete(leaseclient.Identity{TargetID: " " + text}).Normalize()
	if e, ok := errors.AsType[*leaseclient.InvalidError](err); ok {
		return errors.New(e.Reason)
	}
	return err
}

// satisfiable returns an error if the template can never produce a valid component, whatever values
// its sources have.
func (t Template) satisfiable() error {
	sample, _, _ := t.render(func(source) (string, error) { return "a", nil })
	if err := componentProblem(sample); err != nil {
		return fmt.Errorf("can never produce a valid identity component: %w; use {any:<source>} to allow any text", err)
	}
	return nil
}

// pathInHeader matches a header name that contains a path segment such as .json() or .after(:).
var pathInHeader = regexp.MustCompile(`\.(json\(\)|(before|after)\(.+\))(\.|$)`)

// checkHeader reports a source that tries to read part of a header, such as {header.x.json().id}.
// The whole path is treated as the header's name, so the source never finds a value. Support for
// such paths can't be added now: wherever an existing policy uses one among several alternatives,
// jobs would move to a different lock.
func (p *parser) checkHeader(n *yaml.Node, at string, s *source) {
	if s != nil && s.kind == sourceHeader && pathInHeader.MatchString(s.name) {
		p.reportIneffective(n, at, fmt.Errorf("{%s} never finds a value: a source can't select part of a header, "+
			"so this reads a header named %q; "+
			"send the value in a separate header or in the body", s.raw, s.name))
	}
}

// checkHeaders calls [parser.checkHeader] for each source in the template.
func (p *parser) checkHeaders(n *yaml.Node, at string, t Template) {
	for _, part := range t.parts {
		p.checkHeader(n, at, part.source)
	}
}

// ParseComponentGlob compiles a wildcard pattern that matches an identity component. Like
// identities, the pattern is case-insensitive. The form {any:TEXT} matches the key that is derived
// from TEXT. A pattern that can't match any valid component is an error.
func ParseComponentGlob(pattern string) (Glob, error) {
	if strings.Contains(pattern, "${") {
		return Glob{}, fmt.Errorf("%w: it %w", ErrNeverMatches, errVariable)
	}
	if _, err := ParseGlob(pattern); err != nil && leaseclient.ExpandTarget(pattern) == pattern {
		return Glob{}, err // Fail now, because lowercasing would hide invalid UTF-8.
	}
	g, err := ParseGlob(strings.ToLower(norm.NFC.String(leaseclient.ExpandTarget(strings.TrimSpace(pattern)))))
	if err != nil {
		return Glob{}, err
	}
	if err := componentProblem(g.sample()); err != nil {
		return Glob{}, fmt.Errorf("%w: %w; write {any:TEXT} to match the key that is derived from TEXT", ErrNeverMatches, err)
	}
	return g, nil
}
