package policy

// GuardNeeds says which writes of a policy a strict guard would refuse in one database.
type GuardNeeds struct {
	// Unstamped is set if documents may pass without a stamp. Exempt is set if a rule has "fence: off" for some.
	// Shared is set if a document may go from one lock to another.
	Unstamped, Exempt, Shared bool
}

// GuardNeeds leaves out design documents and local documents, since CouchDB does not show them to a guard.
func (p *Policy) GuardNeeds(database string) (n GuardNeeds) {
	if p == nil {
		return n
	}
	allMatched := false
	for _, r := range p.couch.rules {
		if !allMatched && r.database.Match(database) && !r.documents.reserved() {
			n.Exempt, n.Unstamped, n.Shared = n.Exempt || r.off(), n.Unstamped || r.passUnidentified, n.Shared || r.shared
			allMatched = r.documents.String() == "*"
		}
	}
	n.Unstamped = n.Unstamped || n.Exempt || p.PassesUnleased() || !allMatched && p.couch.unmatched == unmatchedPass
	return n
}
