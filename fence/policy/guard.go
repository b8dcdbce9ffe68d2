package policy

// GuardNeeds describes the writes to one database that the policy allows but a strict guard (the
// CouchDB validation function that checks stamps) would refuse.
type GuardNeeds struct {
	// Unstamped is set if the policy lets some documents through without a stamp. Exempt is set if
	// a rule has "fence: off" for some documents. Shared is set if a document may be written under
	// different locks ("locks: shared").
	Unstamped, Exempt, Shared bool
}

// GuardNeeds reports what the guard of a database must allow under this policy. It ignores rules
// for design documents and local documents, because CouchDB doesn't run validation functions on
// them.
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
