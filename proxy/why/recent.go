package why

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// maxLatest is how many of the newest rows of each outcome [Recent] always lists. An older row
	// is added if it has a different cause, up to a total of maxShown rows per outcome.
	maxLatest = 3
	maxShown  = 10
	// maxSearched is how many failure journal rows of each outcome are searched for distinct
	// causes.
	maxSearched = 500
)

// Recent summarizes the failed attempts of the last 24 hours.
type Recent struct {
	journal.Day
	// Latest lists the newest rows of each outcome, plus the newest row of each cause that those
	// rows don't cover. It omits attempts that may just have been interrupted by a deploy.
	Latest []journal.Row
	Notes  []string
	// searched holds all rows that were read from the failure journal. Latest is a subset of them.
	searched []journal.Row
}

// Runs returns the total number of failed attempts in the last 24 hours.
func (r Recent) Runs() int {
	total := 0
	for _, hours := range r.Counts {
		for _, n := range hours {
			total += int(n)
		}
	}
	return total
}

// Recent reads the failed attempts of the last 24 hours from the failure journal. If the journal
// can't be read, the result contains only a note that says so.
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

	found.Full = nil // Only the newest rows are shown, so don't warn that older rows were evicted.
	return Recent{
		Day:      day,
		Latest:   latestPerCause(found.Rows),
		Notes:    missingRowNotes(found),
		searched: found.Rows,
	}
}

// latestPerCause selects the newest rows of each outcome, plus the newest row of each additional
// cause. This keeps a flood of identical failures, such as after a bad deploy, from hiding other
// failures.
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

// RequeuesOf returns how often job j has been requeued across all sidecars, according to the
// failure journal. If the journal has no row for j, it returns the local sidecar's count.
func (r Recent) RequeuesOf(j jobs.FailingJob) int {
	for _, row := range r.searched {
		if row.Outcome == jobs.Requeued && row.Cause == "" && row.Lock.TargetID == j.TargetID && row.Label == j.Label {
			return int(row.Times)
		}
	}
	return j.Requeues
}

// KindDurations returns how long the requester's jobs took in the last 24 hours, by job kind.
func (e *Explainer) KindDurations(ctx context.Context) (journal.KindDurations, error) {
	return journal.LastDayDurations(ctx, e.Journal, e.CanSee)
}
