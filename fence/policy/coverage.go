package policy

import "slices"

// NeedsNoLease reports whether no job and no write needs a lease under a policy file.
func (p *Policy) NeedsNoLease() bool {
	return p != nil && !p.FencesAcks() &&
		!slices.ContainsFunc(p.couch.rules, func(r couchRule) bool { return !r.off() }) &&
		!slices.ContainsFunc(p.rabbit.rules, func(r rabbitRule) bool { return !r.off() })
}

// UncoveredWrites names the kinds of write for which the file has no rule, and which it does not let pass either.
func (p *Policy) UncoveredWrites() (list []string) {
	if len(p.couch.rules) == 0 && p.couch.unmatched != unmatchedPass {
		list = append(list, "all documents; if the worker writes to CouchDB, add couch.rules")
	}
	if len(p.rabbit.rules) == 0 && p.rabbit.unmatched != unmatchedPass {
		which := "all messages"
		if p.AnyWithJob() {
			which += " except the retries and replies of jobs"
		}
		list = append(list, which+"; if the worker publishes to RabbitMQ, add rabbit.rules")
	}
	return list
}
