package relock

import (
	"cmp"
	"slices"
)

// Reason says why a document was not moved.
type Reason string

// The closed set of reasons. With the first six, the document does not need to be moved. With the
// others, it should be moved and could not be.
const (
	// ReasonCurrent: the document carries a stamp of the lock that the policy asks for.
	ReasonCurrent Reason = "current"
	// ReasonUnstamped: the document has no stamp, and gets one with its next write.
	ReasonUnstamped Reason = "unstamped"
	// ReasonUnfenced: the policy asks for no lease.
	ReasonUnfenced Reason = "unfenced"
	// ReasonShared: the rule allows stamps of any lock.
	ReasonShared Reason = "shared"
	// ReasonDesign: no rule asks for a lease for this design document.
	ReasonDesign Reason = "design_document"
	// ReasonGone: the document was deleted during the run.
	ReasonGone Reason = "gone"

	// ReasonDenied: the policy lets nobody write the document.
	ReasonDenied Reason = "denied"
	// ReasonUnresolved: the identity of the rule cannot be built from the document.
	ReasonUnresolved Reason = "unresolved"
	// ReasonDesignFenced: a rule asks for a lease for this design document. It has code, so the
	// person who is responsible for it must write it again.
	ReasonDesignFenced Reason = "fenced_design_document"
	// ReasonUnreadable: the field at the path of the stamp is not a stamp.
	ReasonUnreadable Reason = "unreadable_stamp"
	// ReasonTooLong: the document is over a limit.
	ReasonTooLong Reason = "too_long"
	// ReasonChanged: somebody changed the document before each attempt to move it.
	ReasonChanged Reason = "changed"
	// ReasonHeld: somebody else holds the lease of the new lock.
	ReasonHeld Reason = "lock_held"
	// ReasonTaken: an operator has taken the lease of the new lock away.
	ReasonTaken Reason = "lease_taken"
	// ReasonUnfinished: the old lock has an accepted write of this document that is not finished,
	// or the new lock has any unfinished write.
	ReasonUnfinished Reason = "unfinished"
	// ReasonDamaged: the records of the new lock in the lease store are corrupt.
	ReasonDamaged Reason = "lock_damaged"
	// ReasonRefused: CouchDB does not accept the document.
	ReasonRefused Reason = "refused"
	// ReasonUnknown: the move was accepted, and its result is not known yet.
	ReasonUnknown Reason = "outcome_unknown"
)

// IsSkipped reports whether the document should have been moved.
func (r Reason) IsSkipped() bool {
	switch r {
	case ReasonCurrent, ReasonUnstamped, ReasonUnfenced, ReasonShared, ReasonDesign, ReasonGone:
		return false
	default:
		return true
	}
}

// Unmoved is a document that was skipped, or that has further revisions which were not moved.
type Unmoved struct {
	Document string `json:"document"`
	// Reason is empty if the document was moved and only Others were not.
	Reason Reason `json:"reason,omitempty"`
	// Detail is a text for people.
	Detail string `json:"detail,omitempty"`
	// Others are the revisions beside the winner. Each of them keeps its stamp.
	Others []string `json:"other_revisions,omitempty"`
}

// Limits of the lists in a report.
const (
	maxPairs    = 1000
	maxExamples = 3
)

// LockPair is an old lock together with the new lock of its documents.
type LockPair struct {
	// From is the key of the old lock; empty for documents without a stamp. FromIdentity is its identity, if the lease
	// store knows it.
	From         string `json:"from_lock,omitempty"`
	FromIdentity string `json:"from_identity,omitempty"`
	To           string `json:"to_lock"`
	ToIdentity   string `json:"to_identity"`
	Documents    int    `json:"documents"`
	// Examples are the ids of the first of these documents.
	Examples []string `json:"examples"`
}

// Report is the result of a run, or the expected result if DryRun is set.
type Report struct {
	Database string `json:"database"`
	DryRun   bool   `json:"dry_run"`
	// Read counts the documents that were read, and Moved those that were moved. Stamped counts the
	// moved documents that had no stamp before.
	Read    int `json:"read"`
	Moved   int `json:"moved"`
	Stamped int `json:"first_stamps"`
	// Left counts documents that did not need to be moved, and Skipped those that should have been
	// moved.
	Left    map[Reason]int `json:"left"`
	Skipped map[Reason]int `json:"skipped"`
	// Conflicted counts moved documents that have further revisions.
	Conflicted int `json:"with_other_revisions"`
	// Pairs lists the locks; those with the most documents come first. Unlisted counts the
	// documents of locks that are not listed.
	Pairs    []LockPair `json:"locks"`
	Unlisted int        `json:"documents_of_further_locks,omitempty"`
	// Last is the last document of the last finished page. Finished is set when no documents follow it.
	Last     string `json:"last_document,omitempty"`
	Finished bool   `json:"finished"`

	pairs map[[2]string]*LockPair
}

// newReport returns an empty report.
func newReport(o *Options) *Report {
	return &Report{
		Database: o.Database, DryRun: o.DryRun, Left: map[Reason]int{}, Skipped: map[Reason]int{}, Pairs: []LockPair{}, pairs: map[[2]string]*LockPair{},
	}
}

// TotalSkipped counts all skipped documents.
func (r *Report) TotalSkipped() int {
	n := 0
	for _, k := range r.Skipped {
		n += k
	}
	return n
}

// recordMoved counts a moved document under its locks.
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

// finalizePairs sorts the pairs of locks.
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
