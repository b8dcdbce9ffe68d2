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
		p.warn(n, at, `%q is a constant, so it is the same for every job and write; `+
			`to read the value from each job or write, use braces in the rule: "{%s}"`, text, text)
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
		return "booleans never match; if the value in the job is a string, put the pattern in quotes"
	case typed && number && !isInteger([]byte(text)):
		return "only whole numbers in plain form, such as 2, can match; if the value in the job is a string, put the pattern in quotes"
	case slices.Contains(strings.Split(text, "."), "#"):
		return "# is not a wildcard here; use * to match any text"
	case otherSyntax.MatchString(text):
		return "the only wildcards are * and ?; to match one of several patterns, write a list, as in [a, b]"
	case of.kind == sourceRoutingWord && strings.Contains(text, "."):
		return "a single word of a routing key can't contain a dot"
	case of.kind == sourceBody && indexHint(of.raw) != "":
		return "brackets are treated as part of the field name" + indexHint(of.raw)
	}
	return ""
}
