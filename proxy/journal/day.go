package journal

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

// Hours is the number of hours in a [Day].
const Hours = 24

// Day holds the hourly counts of failed attempts for the last 24 hours, including attempts whose
// rows were dropped.
type Day struct {
	// Start is the start of the oldest hour. The last hour in Counts is the current one.
	Start  time.Time
	Counts map[jobs.Outcome][Hours]int64
}

// firstHour returns the oldest hour in a window of [Hours] hours that ends with the current hour.
func firstHour() journalstore.Hour { return journalstore.HourOf(time.Now()) - Hours + 1 }

// LastDay returns the hourly counts of failed attempts for the last 24 hours, summed over the
// counters that the caller is allowed to see.
func LastDay(ctx context.Context, s *journalstore.Store, visible Visibility) (Day, error) {
	first := firstHour()
	counts, err := s.Counts(ctx, first, first+Hours-1)
	if err != nil {
		return Day{}, err
	}

	day := Day{
		Start:  first.Start(),
		Counts: map[jobs.Outcome][Hours]int64{},
	}
	for _, count := range counts {
		if !visible.ownerVisible(count.Owner) {
			continue
		}
		outcome := jobs.Outcome(count.List)
		hours := day.Counts[outcome]
		hours[count.Hour-first] += count.Outcomes
		day.Counts[outcome] = hours
	}
	return day, nil
}

// ownerVisible reports whether the caller is allowed to see an owner's counters. encoded identifies
// the owner, and is a result of [Writer.encodeOwner].
func (visible Visibility) ownerVisible(encoded string) bool {
	owner, ok := decode(encoded)
	return ok && visible(owner.Principal, owner.Lock)
}
