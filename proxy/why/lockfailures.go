package why

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

const (
	// maxFailed bounds the rows of each outcome that are shown for a key.
	maxFailed = 20
	// journalTimeout bounds a reading of the journal that is part of another answer.
	journalTimeout = 3 * time.Second
	// maxClockSkew is how far the times of one lost result in a report and in the journal may be apart, by two clocks.
	maxClockSkew = time.Minute
)

// failedRows returns the latest rows of a target. It reads them once.
func (in *query) failedRows(ctx context.Context, key string) []journal.Row {
	rows, known := in.journal[key]
	if known || key == "" {
		return rows
	}
	all := in.readJournal(ctx, []string{key})
	rows = latestPerOutcome(all)
	if more := len(all) - len(rows); more > 0 {
		in.addNote(display.Count(more, "older row of the key is", "older rows of the key are") + " left out. `fencerider failures --all --target KEY` lists all.")
	}
	in.journal[key] = rows
	return rows
}

// readJournal returns the rows of some keys, or all rows for nil. It gives up on the journal after its first error.
func (in *query) readJournal(ctx context.Context, keys []string) []journal.Row {
	if slices.Contains(in.answer.Notes, JournalUnreadableNote) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, journalTimeout)
	defer cancel()
	found, err := journal.Read(ctx, in.Journal, journal.Query{
		Outcomes: journal.Outcomes,
		Keys:     keys,
		Visible:  in.CanSee,
		Limit:    journal.MaxRows,
	})
	if err != nil {
		in.addNote(JournalUnreadableNote)
	}
	// Ordinary deploys fill the list of requeues.
	found.Full = slices.DeleteFunc(found.Full, func(o jobs.Outcome) bool { return o == jobs.Requeued })
	for _, text := range missingRowNotes(found) {
		in.addNote(text)
	}
	return found.Rows
}

// latestPerOutcome returns the first [maxFailed] rows of each outcome.
func latestPerOutcome(rows []journal.Row) []journal.Row {
	var latest []journal.Row
	taken := map[jobs.Outcome]int{}
	for _, r := range rows {
		if taken[r.Outcome] < maxFailed {
			taken[r.Outcome]++
			latest = append(latest, r)
		}
	}
	return latest
}

// addFailed adds the journal's rows to a lock, and their outcomes to its leases.
func (in *query) addFailed(ctx context.Context, l *Lock) {
	for _, r := range in.failedRows(ctx, l.Identity.TargetID) {
		if r.Lock != l.Identity && r.WriteLock != l.Identity {
			continue
		}
		if r.Outcome == jobs.ResultLost {
			in.addLostResult(l, r)
		} else {
			l.Failed = append(l.Failed, r)
		}
		if r.Lock == l.Identity {
			l.addToLeases(r)
		}
	}
	slices.SortStableFunc(l.LostResults, func(a, b SidecarItem) int { return cmp.Compare(a.AgeMS, b.AgeMS) })
}

// addToLeases gives a row to the ended leases of its runs. Jobs can share a lease, which then shows the worst of their outcomes.
func (l *Lock) addToLeases(r journal.Row) {
	for i, lease := range l.Last {
		if !slices.Contains(r.Tokens, lease.Token) {
			continue
		}
		if lease.Run == nil || isWorse(r.Outcome, lease.Run.Outcome) {
			l.Last[i].Run = &r
		}
	}
}

func isWorse(a, b jobs.Outcome) bool {
	return slices.Index(journal.Outcomes, a) < slices.Index(journal.Outcomes, b)
}

// addLostResult gives a row to the lost results of the reports that it covers, or else adds it as a further one.
func (in *query) addLostResult(l *Lock, r journal.Row) {
	now := leaseclient.StoreTime(time.Now().UnixMilli())
	var covered int64
	for i, reported := range l.LostResults {
		if r.WriteLock == l.Identity && covered < r.Times && mayCover(r, reported, now) {
			l.LostResults[i].Run = &r
			covered++
		}
	}
	if covered > 0 {
		return
	}
	l.LostResults = append(l.LostResults, SidecarItem{
		Who:    in.writerOf(r),
		AgeMS:  max(0, int64(now-r.At)),
		Detail: r.Job(),
		Run:    &r,
	})
}

// mayCover reports whether a row has the job and the time of a lost result in a report. A report names the job only as a text.
func mayCover(r journal.Row, reported SidecarItem, now leaseclient.StoreTime) bool {
	if reported.Run != nil || reported.Other {
		return false
	}
	at := now - leaseclient.StoreTime(reported.AgeMS)
	if at < r.First.Add(-maxClockSkew) || at > r.At.Add(maxClockSkew) {
		return false
	}
	isCut := strings.Contains(r.Job(), journal.Ellipsis)
	return isCut || strings.HasPrefix(reported.Detail, r.Job())
}

// writerOf names the sidecar that has written a row.
func (in *query) writerOf(r journal.Row) Who {
	isWriter := func(s roster.Sidecar) bool { return s.Instance == r.Instance && s.PID == r.PID }
	return Who{
		Principal: r.Principal,
		Instance:  r.Instance,
		Host:      r.Host,
		PID:       r.PID,
		Gone:      !slices.ContainsFunc(in.sidecars, isWriter),
	}
}
