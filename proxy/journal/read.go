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

// Query selects rows.
type Query struct {
	Outcomes []jobs.Outcome
	// Keys, if set, are targets of which a row must have one, as that of its job or of its write.
	Keys []string
	// Since, if set, is the time of the oldest ending.
	Since time.Time
	// Sees reports whether the asker may see the rows and counts of an owner and a lock.
	Sees func(principal string, lock leaseclient.Identity) bool
	// Limit bounds the rows of each outcome.
	Limit int
}

// Found is the result of a [Query].
type Found struct {
	// Rows has the newest first.
	Rows []Row
	// More is set if the limit has cut the rows. Full has the outcomes whose lists are full, so that older rows may be gone.
	More bool
	Full []jobs.Outcome
	// LastGap is the latest time at which an ending has got no row; zero for none.
	LastGap leaseclient.StoreTime
}

// Read returns the rows that a query selects.
func Read(ctx context.Context, s journalstore.Store, q Query) (f Found, err error) {
	for _, outcome := range q.Outcomes {
		rows, stored, err := q.read(ctx, s, string(outcome))
		if err != nil {
			return Found{}, err
		}
		f.Rows, f.More = append(f.Rows, rows[:min(len(rows), q.Limit)]...), f.More || len(rows) > q.Limit
		if stored >= MaxRows {
			f.Full = append(f.Full, outcome)
		}
	}
	slices.SortStableFunc(f.Rows, func(a, b Row) int { return cmp.Compare(b.At, a.At) })
	q.Keys = nil
	missing, _, err := q.read(ctx, s, gaps)
	if len(missing) > 0 {
		f.LastGap = missing[0].At
	}
	return f, err
}

// read returns the selected rows of a list, the newest first, and the length of the list. It stops soon after the limit,
// and at the first row that is too old.
func (q Query) read(ctx context.Context, s journalstore.Store, list string) (rows []Row, stored int, err error) {
	names, err := s.Read(ctx, "ZRANGE", list+":order", "0", "-1", "REV")
	stored, since := len(names), max(q.Since.UnixMilli(), time.Now().Add(-Keep).UnixMilli())
	names = slices.DeleteFunc(names, func(name string) bool {
		return q.Keys != nil && !slices.ContainsFunc(q.Keys, func(key string) bool { return strings.Contains(name, hash(key, keyHashBytes)) })
	})
	for page := range slices.Chunk(names, rowsPerCall) {
		texts, err := s.Read(ctx, "HMGET", list, page...)
		if err != nil {
			return nil, 0, err
		}
		for _, text := range texts {
			r, ok := decode(text)
			if ok && int64(r.At) < since {
				return rows, stored, nil // all further rows are older
			}
			hasKey := q.Keys == nil || slices.Contains(q.Keys, r.Lock.TargetID) || slices.Contains(q.Keys, r.WriteLock.TargetID)
			if ok && hasKey && q.Sees(r.Principal, r.Lock) {
				r.Outcome = jobs.Outcome(list)
				rows = append(rows, q.hideWrite(r))
			}
		}
		if len(rows) > q.Limit {
			break
		}
	}
	return rows, stored, err
}

// hideWrite removes the key of a write that is outside the asker's scope. Of its refusal, only the first words stay.
func (q Query) hideWrite(r Row) Row {
	if r.WriteLock.TargetID != "" && !q.Sees(r.Principal, r.WriteLock) {
		r.WriteLock = leaseclient.Identity{}
		r.Refusal, _, _ = strings.Cut(r.Refusal, ": ")
	}
	return r
}

// Hours is the number of hours in a [Day].
const Hours = 24

// Day counts the endings of the last hours, with or without a row.
type Day struct {
	// Start is the beginning of the first hour. The last hour is the present one.
	Start  time.Time
	Counts map[jobs.Outcome][Hours]int64
}

// LastDay adds up the counters that an asker sees; see [Query.Sees].
func LastDay(ctx context.Context, s journalstore.Store, sees func(string, leaseclient.Identity) bool) (Day, error) {
	last := time.Now().Unix() / 3600
	first := last - Hours + 1
	d := Day{Start: time.Unix(first*3600, 0).UTC(), Counts: map[jobs.Outcome][Hours]int64{}}
	for day := first / 24; day <= last/24; day++ {
		counts, err := s.Read(ctx, "HGETALL", "day:"+decimal(day))
		if err != nil {
			return Day{}, err
		}
		for counter := range slices.Chunk(counts, 2) {
			hour, rest, _ := strings.Cut(counter[0], " ")
			outcome, text, _ := strings.Cut(rest, " ")
			if owner, ok := decodeText(text); ok && number(hour) >= first && number(hour) <= last && sees(owner.Principal, owner.Lock) {
				hours := d.Counts[jobs.Outcome(outcome)]
				hours[number(hour)-first] += number(counter[1])
				d.Counts[jobs.Outcome(outcome)] = hours
			}
		}
	}
	return d, nil
}
