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

// rowsPerCall bounds the rows that one command reads.
const rowsPerCall = 250

// Visibility reports whether the asker may see the rows and counts of an owner and a lock.
type Visibility func(principal string, lock leaseclient.Identity) bool

// Query selects rows.
type Query struct {
	Outcomes []jobs.Outcome
	// Keys, if set, are targets of which a row must have one, as that of its job or of its write.
	Keys []string
	// Since, if set, is the time of the oldest ending.
	Since   time.Time
	Visible Visibility
	// Filter, if set, selects among the rows that the asker sees.
	Filter func(Row) bool
	// Limit bounds the rows of each outcome.
	Limit int
}

// Result is the result of a [Query].
type Result struct {
	// Rows has the newest first.
	Rows []Row
	// Hidden counts the rows that the asker may not see, as far as they were read.
	Hidden int
	// Full has the outcomes whose lists are full, so that older rows may be gone.
	Full []jobs.Outcome
	// LastGap is the latest time at which an ending has got no row; zero for none.
	LastGap leaseclient.StoreTime
}

// Read returns the rows that a query selects.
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

// listing is what a query finds in one list.
type listing struct {
	// rows has the newest first.
	rows   []Row
	hidden int
	// stored is the length of the list.
	stored int
}

// readList reads a list up to the limit, or to the first row that is too old.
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
				return found, nil // all further rows are older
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

// oldest returns the time of the oldest row that the query selects. Only a write trims a list, so older rows can be stored.
func (q Query) oldest() leaseclient.StoreTime {
	kept := time.Now().Add(-Retention)
	return leaseclient.StoreTime(max(q.Since.UnixMilli(), kept.UnixMilli()))
}

// filterNamesByKey removes the names of the rows that cannot have one of the query's keys.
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

// hasKeyOf reports whether the query asks for the key of a row's job or write.
func (q Query) hasKeyOf(r Row) bool {
	return q.Keys == nil || slices.Contains(q.Keys, r.Lock.TargetID) || slices.Contains(q.Keys, r.WriteLock.TargetID)
}

// hideWrite removes the key of a write that is outside the asker's scope. Of its refusal, only the code stays.
func (q Query) hideWrite(r Row) Row {
	if r.WriteLock.TargetID != "" && !q.Visible(r.Principal, r.WriteLock) {
		r.WriteLock = leaseclient.Identity{}
		r.Refusal = string(r.RefusalCode)
	}
	return r
}
