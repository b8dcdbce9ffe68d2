package policy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Warnings describes the parts of a valid policy file that are probably mistakes.
func (p *Policy) Warnings() []string { return p.warnings }

// warn records a warning about the YAML node n, whose path in the file is at.
func (p *parser) warn(n *yaml.Node, at, format string, args ...any) {
	if len(p.policy.warnings) < maxProblems {
		p.policy.warnings = append(p.policy.warnings, fmt.Sprintf("line %d: %s: ", n.Line, at)+fmt.Sprintf(format, args...))
	}
}

// warnOfMissingBraces warns if a constant component looks like a source without its braces. That
// mistake would make all writes share one lease.
func (p *parser) warnOfMissingBraces(n *yaml.Node, at, constant string) {
	text := strings.TrimSpace(constant)
	if spelledLikeSource(text) {
		p.warn(n, at, `%q is a constant, the same for every job and write; a source needs braces in a rule: "{%s}"`, text, text)
	}
}

// spelledLikeSource reports whether text would be a valid source if it were enclosed in braces. It
// returns false for database, exchange, queue, body and the names of AMQP properties, because those
// are also plausible constants.
func spelledLikeSource(text string) bool {
	_, err := parseSource(text, couchSide|messageSides)
	return "{"+text+"}" == atWorkerSource || err == nil && strings.ContainsAny(text, ".:_") && !isIDProperty(text)
}

// isIDProperty reports whether name is one of the AMQP properties that may hold a job's key.
func isIDProperty(name string) bool {
	return name == "app_id" || name == "correlation_id" || name == "message_id"
}

// otherSyntax matches a wildcard pattern that was probably meant as a regular expression, a
// comparison or a list.
var otherSyntax = regexp.MustCompile(`^[!^<>]|\$$|\||\.\+|, |\[.+\]|\{.+\}`)

// whyUnmatched explains why a pattern in a "when" condition won't match the jobs that its author
// intended. It returns "" if the pattern looks fine.
func whyUnmatched(of source, pattern *yaml.Node) string {
	typed := of.kind == sourceBody || of.kind == sourceHeader
	number := pattern.Tag == "!!int" || pattern.Tag == "!!float"
	switch text := pattern.Value; {
	case typed && pattern.Tag == "!!bool":
		return "booleans are not read; if the job has a string, put the pattern in quotes"
	case typed && number && !isInteger([]byte(text)):
		return "only whole numbers are read, spelled like 2; if the job has a string, put the pattern in quotes"
	case slices.Contains(strings.Split(text, "."), "#"):
		return "# is no wildcard here; * is any text"
	case otherSyntax.MatchString(text):
		return "only * and ? are special; several patterns are a list, as in [a, b]"
	case of.kind == sourceRoutingWord && strings.Contains(text, "."):
		return "a word of a routing key has no dot"
	case of.kind == sourceBody && indexHint(of.raw) != "":
		return "brackets are part of a field's name" + indexHint(of.raw)
	}
	return ""
}
