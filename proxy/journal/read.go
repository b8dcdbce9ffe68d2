package journal

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

// rowsPerCall limits how many rows are fetched in one store call.
const rowsPerCall = 250

// Visibility reports whether the caller is allowed to see the rows and counts that belong to the
// given principal and lock.
type Visibility func(principal string, lock leaseclient.Identity) bool

// Query specifies which journal rows to read.
type Query struct {
	Outcomes []jobs.Outcome
	// Keys, if not nil, restricts the result to rows whose job or refused write has one of these
	// keys.
	Keys []string
	// Since, if set, excludes rows whose latest attempt finished before this time.
	Since   time.Time
	Visible Visibility
	// Filter, if set, is called for each visible row and reports whether to include it.
	Filter func(Row) bool
	// Limit is the maximum number of rows to return for each outcome.
	Limit int
}

// Result is the result of a [Query].
type Result struct {
	// Rows holds the matching rows, newest first.
	Rows []Row
	// Hidden counts the rows that were skipped because the caller isn't allowed to see them. Rows
	// beyond the query's limit aren't read, and aren't counted.
	Hidden int
	// Full lists the outcomes that have reached [MaxRows], so their older rows may have been
	// evicted.
	Full []jobs.Outcome
	// LastGap is the last time that a failed attempt's row was dropped, or zero if no row was
	// dropped.
	LastGap leaseclient.StoreTime
}

// Read returns the journal rows that match q.
func Read(ctx context.Context, s *journalstore.Store, q Query) (Result, error) {
	var found Result
	for _, outcome := range q.Outcomes {
		list, err := q.readList(ctx, s, string(outcome))
		if err != nil {
			return Result{}, err
		}
		found.Rows = append(found.Rows, list.rows...)
		found.Hidden += list.hidden
		if list.stored >= MaxRows {
			found.Full = append(found.Full, outcome)
		}
	}
	found.Rows = withoutCancelledAttempts(found.Rows)
	slices.SortStableFunc(found.Rows, func(a, b Row) int { return cmp.Compare(b.At, a.At) })

	ofGaps := Query{Since: q.Since, Visible: q.Visible, Limit: 1}
	gaps, err := ofGaps.readList(ctx, s, journalstore.Gaps)
	if len(gaps.rows) > 0 {
		found.LastGap = gaps.rows[0].At
	}
	return found, err
}

// listing is the result of a query on a single list of rows.
type listing struct {
	// rows holds the matching rows, newest first.
	rows   []Row
	hidden int
	// stored is the total number of rows in the list, whether or not they match.
	stored int
}

// readList returns the matching rows of one list, newest first. It stops at q.Limit or at the first
// row that is too old.
func (q Query) readList(ctx context.Context, s *journalstore.Store, list string) (listing, error) {
	names, err := s.Names(ctx, list)
	if err != nil {
		return listing{}, err
	}
	found := listing{stored: len(names)}
	oldest := q.oldest()
	for page := range slices.Chunk(q.filterNamesByKey(names), rowsPerCall) {
		entries, err := s.Entries(ctx, list, page)
		if err != nil {
			return listing{}, err
		}
		for _, entry := range entries {
			row, ok := rowOf(entry)
			switch {
			case !ok || !q.hasKeyOf(row):
			case row.At < oldest:
				return found, nil // the remaining rows are even older
			case !q.Visible(row.Principal, row.Lock):
				found.hidden++
			case q.Filter == nil || q.Filter(row):
				found.rows = append(found.rows, q.hideWrite(row))
			}
			if len(found.rows) >= q.Limit {
				return found, nil
			}
		}
	}
	return found, nil
}

// oldest returns the query's cutoff time, which is the later of q.Since and the start of the
// retention period. Lists are only trimmed on writes, so the store may still contain expired rows.
func (q Query) oldest() leaseclient.StoreTime {
	kept := time.Now().Add(-Retention)
	return leaseclient.StoreTime(max(q.Since.UnixMilli(), kept.UnixMilli()))
}

// filterNamesByKey keeps only the row names that contain the hash of one of the query's keys, so
// that other rows don't have to be fetched.
func (q Query) filterNamesByKey(names []string) []string {
	if q.Keys == nil {
		return names
	}
	var hashes []string
	for _, key := range q.Keys {
		hashes = append(hashes, keyHash(key))
	}
	return slices.DeleteFunc(names, func(name string) bool {
		return !slices.ContainsFunc(hashes, func(hash string) bool { return strings.Contains(name, hash) })
	})
}

// hasKeyOf reports whether the key of r's job or refused write matches q.Keys. Every row matches if
// q.Keys is nil.
func (q Query) hasKeyOf(r Row) bool {
	return q.Keys == nil || slices.Contains(q.Keys, r.Lock.TargetID) || slices.Contains(q.Keys, r.WriteLock.TargetID)
}

// hideWrite redacts the refused write in r if the caller isn't allowed to see the write's key. It
// removes the key, and replaces the refusal message with its error code.
func (q Query) hideWrite(r Row) Row {
	if r.WriteLock.TargetID != "" && !q.Visible(r.Principal, r.WriteLock) {
		r.WriteLock = leaseclient.Identity{}
		r.Refusal = string(r.RefusalCode)
	}
	return r
}
