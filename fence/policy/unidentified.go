package policy

import (
	"errors"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// passesUnidentified reads the key "unidentified" of a rule about writes.
func (p *parser) passesUnidentified(m map[string]*yaml.Node, at string, n leaseRequirement) bool {
	v := m["unidentified"]
	if v == nil {
		return false
	}
	if n.off() {
		p.problem(v, at+".unidentified", "needs a lease: with fence: off every write passes")
	}
	return p.unmatched(v, at+".unidentified") == unmatchedPass
}

// isMissingKey reports whether an identity was not built because a write lacks a value. A malformed value is not a missing one.
func isMissingKey(err error) bool {
	e, ok := errors.AsType[*ResolveError](err)
	return ok && e.missing
}

// lacksJSON reports whether an identity was not built because a body is not JSON. No spelling of a key would help.
func lacksJSON(err error) bool {
	e, ok := errors.AsType[*ResolveError](err)
	return ok && strings.Contains(e.Problem, string(problemNotJSON))
}

// passUnidentified is the decision of a rule that lets a write without an identity pass.
func passUnidentified(rule string) Decision {
	return Decision{Verdict: Pass, Rule: rule + ".unidentified"}
}

// Unlisted reports whether writes pass into a database only because of "couch.unmatched: pass".
func (p *Policy) Unlisted(database string) bool {
	if p == nil || p.couch.unmatched != unmatchedPass {
		return false
	}
	return !slices.ContainsFunc(p.couch.rules, func(r couchRule) bool { return r.database.Match(database) })
}
