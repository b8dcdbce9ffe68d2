package policy

import (
	"errors"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// passesUnidentified parses a write rule's "unidentified" field, and reports whether its value is
// "pass".
func (p *parser) passesUnidentified(m map[string]*yaml.Node, at string, n leaseRequirement) bool {
	v := m["unidentified"]
	if v == nil {
		return false
	}
	if n.off() {
		p.problem(v, at+".unidentified", "can't be used with fence: off, which already allows every write")
	}
	return p.unmatched(v, at+".unidentified") == unmatchedPass
}

// isMissingKey reports whether err means that an identity couldn't be built because a value was
// missing. It returns false for a malformed value.
func isMissingKey(err error) bool {
	e, ok := errors.AsType[*ResolveError](err)
	return ok && e.missing
}

// lacksJSON reports whether err means that an identity couldn't be built because the body isn't
// JSON. In that case, correcting the rule's field name wouldn't help.
func lacksJSON(err error) bool {
	e, ok := errors.AsType[*ResolveError](err)
	return ok && strings.Contains(e.Problem, string(problemNotJSON))
}

// passUnidentified returns the decision for a write without a key that passes unfenced under
// "unidentified: pass".
func passUnidentified(rule string) Decision {
	return Decision{Verdict: Pass, Rule: rule + ".unidentified"}
}

// Unlisted reports whether no rule matches the database, and its writes pass only because of
// "couch.unmatched: pass".
func (p *Policy) Unlisted(database string) bool {
	if p == nil || p.couch.unmatched != unmatchedPass {
		return false
	}
	return !slices.ContainsFunc(p.couch.rules, func(r couchRule) bool { return r.database.Match(database) })
}
