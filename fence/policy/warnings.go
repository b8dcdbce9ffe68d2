package policy

import (
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Warnings names the places in a valid file that are probably mistakes.
func (p *Policy) Warnings() []string { return p.warnings }

// warnOfMissingBraces adds a warning if a constant component is spelled like a source. All writes would share one lease.
func (p *parser) warnOfMissingBraces(n *yaml.Node, at, constant string) {
	text := strings.TrimSpace(constant)
	if !spelledLikeSource(text) || len(p.policy.warnings) >= maxProblems {
		return
	}
	const format = `line %d: %s: %q is a constant, the same for every job and write; a source needs braces in a rule: "{%s}"`
	p.policy.warnings = append(p.policy.warnings, fmt.Sprintf(format, n.Line, at, text, text))
}

// spelledLikeSource reports whether a text would be a source between braces. The words database, exchange, queue, type and body
// are ordinary names, too, so they do not count.
func spelledLikeSource(text string) bool {
	_, err := parseSource(text, couchSide|messageSides)
	return "{"+text+"}" == fromHand || err == nil && strings.ContainsAny(text, ".:_")
}
