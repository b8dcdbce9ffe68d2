package why

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// maxLatest is the number of each outcome's newest rows in [Recent]. maxShown bounds those together with
	// the rows of further causes.
	maxLatest = 3
	maxShown  = 10
	// maxSearched bounds the rows of each outcome in which further causes are sought.
	maxSearched = 500
)

// Recent has the failed runs of the last day.
type Recent struct {
	journal.Day
	// Latest has the newest rows of each outcome, and the newest row of each further cause. It lacks those of deploys.
	Latest []journal.Row
	Notes  []string
	// searched has the rows from which Latest is selected.
	searched []journal.Row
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
	unreadable := Recent{Notes: []string{JournalUnreadableNote}}
	day, err := journal.LastDay(ctx, e.Journal, e.CanSee)
	if err != nil {
		return unreadable
	}
	found, err := journal.Read(ctx, e.Journal, journal.Query{
		Outcomes: journal.Outcomes,
		Since:    day.Start,
		Visible:  e.CanSee,
		Filter:   func(r journal.Row) bool { return !r.MayBeCausedByDeploy() },
		Limit:    maxSearched,
	})
	if err != nil {
		return unreadable
	}

	found.Full = nil // only the latest rows are shown
	return Recent{
		Day:      day,
		Latest:   latestPerCause(found.Rows),
		Notes:    missingRowNotes(found),
		searched: found.Rows,
	}
}

// latestPerCause keeps each outcome's newest rows, and the newest row of each other cause. So the many
// rows of a bad deploy hide no other failure.
func latestPerCause(rows []journal.Row) (shown []journal.Row) {
	taken := map[jobs.Outcome]int{}
	seen := map[groupID]bool{}
	for _, r := range rows {
		id := groupIDOf(r, strings.Fields(Reason(r)))
		if n := taken[r.Outcome]; n < maxLatest || n < maxShown && !seen[id] {
			taken[r.Outcome]++
			seen[id] = true
			shown = append(shown, r)
		}
	}
	return shown
}

// RequeuesOf returns the journal's count of all sidecars for a failing job, or else the job's own.
func (r Recent) RequeuesOf(j jobs.FailingJob) int {
	for _, row := range r.searched {
		if row.Outcome == jobs.Requeued && row.Cause == "" && row.Lock.TargetID == j.TargetID && row.Label == j.Label {
			return int(row.Times)
		}
	}
	return j.Requeues
}

// KindDurations reads the times of the asker's kinds of job in the last day.
func (e *Explainer) KindDurations(ctx context.Context) (journal.KindDurations, error) {
	return journal.LastDayDurations(ctx, e.Journal, e.CanSee)
}
