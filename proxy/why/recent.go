package why

import (
	"context"

	"github.com/starintel/fencerider/proxy/journal"
)

// maxLatest bounds the rows of each outcome in [Recent].
const maxLatest = 3

// Recent has the failed runs of the last day.
type Recent struct {
	journal.Day
	// Latest has the newest rows of each outcome, apart from those of closed channels.
	Latest []journal.Row
	Notes  []string
}

// Runs counts the failed runs of the day.
func (r Recent) Runs() int {
	total := 0
	for _, hours := range r.Counts {
		for _, n := range hours {
			total += int(n)
		}
	}
	return total
}

// Recent reads the failed runs of the last day. The result has no counts if the journal cannot be read.
func (e *Explainer) Recent(ctx context.Context) Recent {
	unreadable := Recent{Notes: []string{NoJournal}}
	day, err := journal.LastDay(ctx, e.Journal, e.sees)
	if err != nil {
		return unreadable
	}
	found, err := journal.Read(ctx, e.Journal, journal.Query{
		Outcomes: journal.Outcomes,
		Since:    day.Start,
		Sees:     e.sees,
		Keeps:    func(r journal.Row) bool { return !r.IsOnlyClosed() },
		Limit:    maxLatest,
	})
	if err != nil {
		return unreadable
	}

	found.Full = nil // only the latest rows are shown
	return Recent{
		Day:    day,
		Latest: found.Rows,
		Notes:  missingRows(found),
	}
}

// KindTimes reads the times of the asker's kinds of job in the last day.
func (e *Explainer) KindTimes(ctx context.Context) (journal.KindTimes, error) {
	return journal.LastTimes(ctx, e.Journal, e.sees)
}
