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
	// maxFailed is the maximum number of failure journal rows shown per outcome for one key.
	maxFailed = 20
	// journalTimeout limits how long reading the failure journal may take when the journal is only
	// one of several sources for an answer.
	journalTimeout = 3 * time.Second
	// maxClockSkew is the tolerance for matching a dropped result in a sidecar's report to its
	// failure journal row by time. The two timestamps come from different clocks.
	maxClockSkew = time.Minute
)

// failedRows returns the most recent failure journal rows for key. The result is cached for the
// rest of the query.
func (in *query) failedRows(ctx context.Context, key string) []journal.Row {
	rows, known := in.journal[key]
	if known || key == "" {
		return rows
	}
	all := in.readJournal(ctx, []string{key})
	rows = latestPerOutcome(all)
	if more := len(all) - len(rows); more > 0 {
		in.addNote(display.Count(more, "older row for this key is", "older rows for this key are") +
			" not shown. Run `fencerider failures --all --target KEY` to list all failures.")
	}
	in.journal[key] = rows
	return rows
}

// readJournal returns the failure journal rows for keys, or all rows if keys is nil. Once a read
// has failed, later calls in the same query return nil without trying again.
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
	// Don't warn that the list of requeued attempts is full, because ordinary deploys are enough to
	// fill it.
	found.Full = slices.DeleteFunc(found.Full, func(o jobs.Outcome) bool { return o == jobs.Requeued })
	for _, text := range missingRowNotes(found) {
		in.addNote(text)
	}
	return found.Rows
}

// latestPerOutcome returns the newest [maxFailed] rows of each outcome. The input must be sorted
// newest first.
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

// addFailed adds the lock's failure journal rows to l, and links each row to the past leases under
// which its attempts ran.
func (in *query) addFailed(ctx context.Context, l *Lock) {
	for _, r := range in.failedRows(ctx, l.Identity.TargetID) {
		if r.Lock != l.Identity && r.WriteLock != l.Identity {
			continue
		}
		if r.Outcome == jobs.ResultLost {
			in.addDroppedResult(l, r)
		} else {
			l.Failed = append(l.Failed, r)
		}
		if r.Lock == l.Identity {
			l.addToLeases(r)
		}
	}
	slices.SortStableFunc(l.LostResults, func(a, b SidecarItem) int { return cmp.Compare(a.AgeMS, b.AgeMS) })
}

// addToLeases links failure journal row r to the past leases under which its attempts ran. If
// several jobs shared a lease, the lease is linked to the row with the worst outcome.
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

// addDroppedResult links failure journal row r to the matching dropped results that sidecars have
// reported. If none matches, it adds r to l.LostResults as a new entry.
func (in *query) addDroppedResult(l *Lock, r journal.Row) {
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

// mayCover reports whether failure journal row r may describe the same dropped result as an item in
// a sidecar's report. It compares the time and the job's description, because a report identifies
// the job only in free text.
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

// writerOf identifies the sidecar that recorded failure journal row r.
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
