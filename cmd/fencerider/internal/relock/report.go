package relock

import (
	"cmp"
	"slices"
)

// Reason says why a document wasn't moved to a new lock.
type Reason string

// All possible reasons for not moving a document. The first six mean that the document doesn't need
// to be moved. The rest mean that it should have been moved but was skipped.
const (
	// ReasonCurrent means that the document is already stamped with the lock that the policy
	// requires.
	ReasonCurrent Reason = "current"
	// ReasonUnstamped means that the document has no stamp yet. Its next fenced write will add one.
	ReasonUnstamped Reason = "unstamped"
	// ReasonUnfenced means that the policy doesn't require a lease to write the document.
	ReasonUnfenced Reason = "unfenced"
	// ReasonShared means that the document's rule has "locks: shared", which accepts any lock's
	// stamp.
	ReasonShared Reason = "shared"
	// ReasonDesign means that the document is a design document that no rule fences.
	ReasonDesign Reason = "design_document"
	// ReasonGone means that the document was deleted while relock was running.
	ReasonGone Reason = "gone"

	// ReasonDenied means that the policy refuses all writes to the document.
	ReasonDenied Reason = "denied"
	// ReasonUnresolved means that the rule can't build a lease identity from the document, for
	// example because the key field is missing.
	ReasonUnresolved Reason = "unresolved"
	// ReasonDesignFenced means that the document is a design document that a rule fences. Design
	// documents contain code, so relock leaves it to their owner to rewrite them.
	ReasonDesignFenced Reason = "fenced_design_document"
	// ReasonUnreadable means that the document's stamp field contains something other than a valid
	// stamp.
	ReasonUnreadable Reason = "unreadable_stamp"
	// ReasonTooLong means that the document exceeds a size limit.
	ReasonTooLong Reason = "too_long"
	// ReasonChanged means that another writer interfered with the move. Either it changed the
	// document before every attempt to move it, or it changed the document's key.
	ReasonChanged Reason = "changed"
	// ReasonHeld means that another process holds the lease on the document's new lock.
	ReasonHeld Reason = "lock_held"
	// ReasonTaken means that an operator revoked or force-released relock's lease on the new lock.
	ReasonTaken Reason = "lease_taken"
	// ReasonUnfinished means that an accepted but unfinished write blocks the move. This is either
	// a write of this document under the old lock, or any write under the new lock.
	ReasonUnfinished Reason = "unfinished"
	// ReasonDamaged means that the lease store's records for the new lock are corrupt.
	ReasonDamaged Reason = "lock_damaged"
	// ReasonRefused means that CouchDB refused to store the restamped document.
	ReasonRefused Reason = "refused"
	// ReasonUnknown means that the lease store accepted the move, but it isn't known yet whether
	// CouchDB stored it.
	ReasonUnknown Reason = "outcome_unknown"
)

// IsSkipped reports whether r means that a document needed to be moved but couldn't be.
func (r Reason) IsSkipped() bool {
	switch r {
	case ReasonCurrent, ReasonUnstamped, ReasonUnfenced, ReasonShared, ReasonDesign, ReasonGone:
		return false
	default:
		return true
	}
}

// Unmoved describes a document that was skipped, or a moved document whose conflicting revisions
// were left behind.
type Unmoved struct {
	Document string `json:"document"`
	// Reason is empty if the winning revision was moved and only the revisions in Others weren't.
	Reason Reason `json:"reason,omitempty"`
	// Detail is a human-readable explanation.
	Detail string `json:"detail,omitempty"`
	// Others lists the document's conflicting (non-winning) revisions, which keep their old stamps.
	Others []string `json:"other_revisions,omitempty"`
}

// Limits on the number of lock pairs in a report, and on the example documents listed per pair.
const (
	maxPairs    = 1000
	maxExamples = 3
)

// LockPair summarizes the documents that moved from one old lock to one new lock.
type LockPair struct {
	// From is the old lock's key, or empty for documents that had no stamp. FromIdentity is the old
	// lock's identity, if the lease store still has it.
	From         string `json:"from_lock,omitempty"`
	FromIdentity string `json:"from_identity,omitempty"`
	To           string `json:"to_lock"`
	ToIdentity   string `json:"to_identity"`
	Documents    int    `json:"documents"`
	// Examples lists the IDs of the first few documents that moved between these locks.
	Examples []string `json:"examples"`
}

// Report is the result of a relock run. If DryRun is set, it describes what a real run would do.
type Report struct {
	Database string `json:"database"`
	DryRun   bool   `json:"dry_run"`
	// Read is the number of documents examined, and Moved is how many of them were moved. Stamped
	// is how many of the moved documents had no stamp before.
	Read    int `json:"read"`
	Moved   int `json:"moved"`
	Stamped int `json:"first_stamps"`
	// Left counts the documents that didn't need to be moved, and Skipped counts those that needed
	// to be moved but couldn't be. Both are broken down by reason.
	Left    map[Reason]int `json:"left"`
	Skipped map[Reason]int `json:"skipped"`
	// Conflicted is the number of moved documents that have conflicting revisions.
	Conflicted int `json:"with_other_revisions"`
	// Pairs lists each combination of old and new lock, with the most documents first. Unlisted is
	// the number of moved documents whose pair didn't fit in the list.
	Pairs    []LockPair `json:"locks"`
	Unlisted int        `json:"documents_of_further_locks,omitempty"`
	// Last is the ID of the last document on the last completed page. Finished is set if the run
	// reached the end of the database.
	Last     string `json:"last_document,omitempty"`
	Finished bool   `json:"finished"`

	pairs map[[2]string]*LockPair
}

func newReport(o *Options) *Report {
	return &Report{
		Database: o.Database, DryRun: o.DryRun, Left: map[Reason]int{}, Skipped: map[Reason]int{}, Pairs: []LockPair{}, pairs: map[[2]string]*LockPair{},
	}
}

// TotalSkipped returns the number of skipped documents across all reasons.
func (r *Report) TotalSkipped() int {
	n := 0
	for _, k := range r.Skipped {
		n += k
	}
	return n
}

// recordMoved adds a moved document to the totals, and to the entry for its old and new lock.
func (r *Report) recordMoved(m *move) {
	r.Moved++
	if m.doc.Stamp == nil {
		r.Stamped++
	}
	key := [2]string{m.oldLockKey(), m.key}
	p := r.pairs[key]
	if p == nil {
		if len(r.pairs) == maxPairs {
			r.Unlisted++
			return
		}
		p = &LockPair{From: key[0], To: key[1], ToIdentity: m.identity.Canonical()}
		r.pairs[key] = p
	}
	p.Documents++
	if len(p.Examples) < maxExamples {
		p.Examples = append(p.Examples, m.doc.ID)
	}
}

// finalizePairs builds the sorted Pairs list. identities maps the lock keys of old locks to their
// identities.
func (r *Report) finalizePairs(identities map[string]string) {
	for _, p := range r.pairs {
		p.FromIdentity = identities[p.From]
		slices.Sort(p.Examples)
		r.Pairs = append(r.Pairs, *p)
	}
	slices.SortFunc(r.Pairs, func(a, b LockPair) int {
		return cmp.Or(b.Documents-a.Documents, cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
}
