package policy

import "slices"

// NeedsNoLease reports whether there is a policy file, but none of its rules requires a lease.
func (p *Policy) NeedsNoLease() bool {
	return p != nil && !p.FencesAcks() &&
		!slices.ContainsFunc(p.couch.rules, func(r couchRule) bool { return !r.off() }) &&
		!slices.ContainsFunc(p.rabbit.rules, func(r rabbitRule) bool { return !r.off() })
}

// UncoveredWrites returns a line of text for each kind of write (documents or messages) that is
// always refused, because its section of the policy has neither rules nor "unmatched: pass".
func (p *Policy) UncoveredWrites() (list []string) {
	if len(p.couch.rules) == 0 && p.couch.unmatched != unmatchedPass {
		list = append(list, "all document writes; if the worker writes to CouchDB, add couch.rules")
	}
	if len(p.rabbit.rules) == 0 && p.rabbit.unmatched != unmatchedPass {
		which := "all published messages"
		if p.AnyWithJob() {
			which += " except jobs' retry messages and replies"
		}
		list = append(list, which+"; if the worker publishes to RabbitMQ, add rabbit.rules")
	}
	return list
}
