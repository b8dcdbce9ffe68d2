package rabbitmq

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/rabbit/wire"
)

// maxPatternBytes is the length of the longest permission pattern that every RabbitMQ version
// accepts. Versions before 4.2.8 and 4.3.2 accept much longer ones.
const maxPatternBytes = 1024

// errPatternTooLong explains a permission pattern that exceeds [maxPatternBytes].
var errPatternTooLong = errors.New("a permission pattern is longer than 1,024 bytes, which RabbitMQ 4.2.8, 4.3.2 and later " +
	"versions can refuse. Cover several names with one short expression in --queues or --exchanges, " +
	"and shorten the user's existing patterns with `rabbitmqctl set_permissions`")

func (m permission) isTooLong() bool {
	return max(len(m.Configure), len(m.Write), len(m.Read)) > maxPatternBytes
}

// republishGroup opens a group of queue names that also matches the republish exchanges of those
// queues.
var republishGroup = "(" + regexp.QuoteMeta(wire.RepublishExchangePrefix) + ")?("

// grant is a permission pattern, split into the alternatives that repeated setups have added to it.
type grant struct {
	// names holds the alternatives of groups of the form "^(a|b)$".
	names []string
	// jobQueues holds the alternatives of each [republishGroup].
	jobQueues []string
	// others holds the remaining top-level alternatives, such as those of an administrator.
	others []string
}

func parseGrant(pattern string) (g grant) {
	for _, alternative := range alternatives(pattern) {
		names, isGroup := groupContent(alternative, "^(", ")$")
		if !isGroup {
			g.others = appendMissing(g.others, alternative)
		}
		for _, name := range names {
			queues, isRepublish := groupContent(name, republishGroup, ")")
			if !isRepublish {
				g.names = appendMissing(g.names, name)
			}
			for _, queue := range queues {
				g.jobQueues = appendMissing(g.jobQueues, queue)
			}
		}
	}
	return g
}

// String returns a pattern that lists each alternative only once.
func (g grant) String() string {
	names := slices.DeleteFunc(slices.Clone(g.names), func(name string) bool { return slices.Contains(g.jobQueues, name) })
	if g.jobQueues != nil {
		names = append(names, republishGroup+strings.Join(g.jobQueues, "|")+")")
	}
	if len(names) == 0 {
		return strings.Join(g.others, "|")
	}
	return strings.Join(slices.Concat(g.others, []string{"^(" + strings.Join(names, "|") + ")$"}), "|")
}

// positional matches the PCRE syntax whose meaning depends on the other alternatives of a pattern:
// options, verbs, and references to groups. Lookarounds and non-capturing groups are independent.
var positional = regexp.MustCompile(`\(\?([^:=!<]|<[^=!])|\(\*|\\[1-9gk]`)

// withoutRepetitions returns a pattern that matches exactly the same names as the given pattern,
// without the alternatives that are repeated in it.
func withoutRepetitions(pattern string) string {
	if positional.MatchString(pattern) || alternatives(pattern) == nil {
		return pattern
	}
	return parseGrant(pattern).String()
}

// patternToken matches one element of a PCRE pattern: a quoted section, an escape, a character
// class or a single character.
var patternToken = regexp.MustCompile(`(?s)\\Q.*?(\\E|$)|\\c?.|\[\^?\]?(\[:\^?\w+:\]|\\Q.*?\\E|\\.|[^\]])*\]|.`)

// alternatives splits a pattern at each "|" outside of parentheses. It returns nil if the
// parentheses aren't balanced.
func alternatives(pattern string) []string {
	parts, depth := []string{""}, 0
	for _, token := range patternToken.FindAllString(pattern, -1) {
		switch {
		case token == "|" && depth == 0:
			parts = append(parts, "")
			continue
		case token == "(":
			depth++
		case token == ")":
			if depth--; depth < 0 {
				return nil
			}
		}
		parts[len(parts)-1] += token
	}
	if depth > 0 {
		return nil
	}
	return parts
}

// groupContent returns the alternatives of a pattern that consists of a single group with the given
// start and end.
func groupContent(pattern, start, end string) (content []string, isGroup bool) {
	inner, hasStart := strings.CutPrefix(pattern, start)
	inner, hasEnd := strings.CutSuffix(inner, end)
	if hasStart && hasEnd && !strings.HasPrefix(inner, "?") {
		content = alternatives(inner)
	}
	return content, content != nil
}
