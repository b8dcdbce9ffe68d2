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

// Sees reports whether the asker may see the rows and counts of an owner and a lock.
type Sees func(principal string, lock leaseclient.Identity) bool

// Query selects rows.
type Query struct {
	Outcomes []jobs.Outcome
	// Keys, if set, are targets of which a row must have one, as that of its job or of its write.
	Keys []string
	// Since, if set, is the time of the oldest ending.
	Since time.Time
	Sees  Sees
	// Limit bounds the rows of each outcome.
	Limit int
}

// Found is the result of a [Query].
type Found struct {
	// Rows has the newest first.
	Rows []Row
	// More is set if the limit has cut the rows.
	More bool
	// Full has the outcomes whose lists are full, so that older rows may be gone.
	Full []jobs.Outcome
	// LastGap is the latest time at which an ending has got no row; zero for none.
	LastGap leaseclient.StoreTime
}

// Read returns the rows that a query selects.
func Read(ctx context.Context, s *journalstore.Store, q Query) (Found, error) {
	var found Found
	for _, outcome := range q.Outcomes {
		rows, stored, err := q.readList(ctx, s, string(outcome))
		if err != nil {
			return Found{}, err
		}
		if len(rows) > q.Limit {
			rows = rows[:q.Limit]
			found.More = true
		}
		found.Rows = append(found.Rows, rows...)
		if stored >= MaxRows {
			found.Full = append(found.Full, outcome)
		}
	}
	slices.SortStableFunc(found.Rows, func(a, b Row) int { return cmp.Compare(b.At, a.At) })

	ofGaps := Query{Since: q.Since, Sees: q.Sees}
	gaps, _, err := ofGaps.readList(ctx, s, journalstore.Gaps)
	if len(gaps) > 0 {
		found.LastGap = gaps[0].At
	}
	return found, err
}

// readList returns the selected rows of a list, the newest first, and the length of the list. It stops soon after the limit,
// and at the first row that is too old.
func (q Query) readList(ctx context.Context, s *journalstore.Store, list string) (rows []Row, stored int, err error) {
	names, err := s.Names(ctx, list)
	if err != nil {
		return nil, 0, err
	}
	stored = len(names)
	oldest := q.oldest()
	for page := range slices.Chunk(q.namesOfKeys(names), rowsPerCall) {
		entries, err := s.Entries(ctx, list, page)
		if err != nil {
			return nil, 0, err
		}
		for _, entry := range entries {
			row, ok := rowOf(entry)
			if !ok {
				continue
			}
			if row.At < oldest {
				return rows, stored, nil // all further rows are older
			}
			if q.hasKeyOf(row) && q.Sees(row.Principal, row.Lock) {
				rows = append(rows, q.hideWrite(row))
			}
		}
		if len(rows) > q.Limit {
			break
		}
	}
	return rows, stored, nil
}

// oldest returns the time of the oldest row that the query selects. Only a write trims a list, so older rows can be stored.
func (q Query) oldest() leaseclient.StoreTime {
	kept := time.Now().Add(-Keep)
	return leaseclient.StoreTime(max(q.Since.UnixMilli(), kept.UnixMilli()))
}

// namesOfKeys removes the names of the rows that cannot have one of the query's keys.
func (q Query) namesOfKeys(names []string) []string {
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
	if r.WriteLock.TargetID != "" && !q.Sees(r.Principal, r.WriteLock) {
		r.WriteLock = leaseclient.Identity{}
		r.Refusal = string(r.RefusalCode)
	}
	return r
}
