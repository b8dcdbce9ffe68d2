package journal

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

// Hours is the number of hours in a [Day].
const Hours = 24

// Day counts the endings of the last hours, with or without a row.
type Day struct {
	// Start is the beginning of the first hour. The last hour is the present one.
	Start  time.Time
	Counts map[jobs.Outcome][Hours]int64
}

// firstHour returns the first of the last [Hours] hours.
func firstHour() journalstore.Hour { return journalstore.HourOf(time.Now()) - Hours + 1 }

// LastDay adds up the counters that an asker sees.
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

// ownerVisible reports whether the asker may see the counts of a stored owner.
func (visible Visibility) ownerVisible(encoded string) bool {
	owner, ok := decode(encoded)
	return ok && visible(owner.Principal, owner.Lock)
}
