package why

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

const (
	// maxFailed bounds the rows of each outcome that are shown for a key, and maxLatest those of [Recent].
	maxFailed, maxLatest = 20, 3
	// journalTimeout bounds a reading of the journal that is part of another answer.
	journalTimeout = 2 * time.Second
	// reportSlack is how far the times of one lost result in a report and in the journal may be apart, by two clocks.
	reportSlack = time.Minute
	// NoJournal is the note for a journal that cannot be read.
	NoJournal = "The journal of failed runs could not be read."
)

// faults are the outcomes that an ordinary deploy does not cause.
var faults = []jobs.Outcome{jobs.ResultLost, jobs.Rejected, jobs.Repeated}

// Filter selects failed runs. Its zero value selects all but the requeued ones.
type Filter struct {
	// Target is spelled as in a job, and may be that of the job or of its refused write.
	Target string    `json:"target"`
	ID     string    `json:"id"`
	Kind   string    `json:"kind"`
	Since  time.Time `json:"since,omitzero"`
	All    bool      `json:"all"`
}

// fits reports whether a row has the filter's id and kind. Any of the suspects of a lost result counts.
func (f Filter) fits(r journal.Row) bool {
	is := func(want, stored string) bool {
		beginning, isCut := strings.CutSuffix(stored, journal.Cut)
		return want == "" || want == stored || isCut && strings.HasPrefix(want, beginning)
	}
	hasID := is(f.ID, r.MessageID) || strings.Contains(r.Suspects, "id "+f.ID+")")
	return hasID && (is(f.Kind, r.Kind) || strings.Contains(r.Suspects, "("+f.Kind+",") || strings.Contains(r.Suspects, "("+f.Kind+")"))
}

// Failures has rows of the journal, the newest first.
type Failures struct {
	Rows []journal.Row `json:"failed_runs"`
	// Notes name the rows that may be missing.
	Notes []string `json:"notes,omitempty"`
}

func (e *Explainer) sees(principal string, id leaseclient.Identity) bool {
	return e.owns(principal) && e.inScope(id)
}

// Failures lists the asker's failed runs.
func (e *Explainer) Failures(ctx context.Context, f Filter) (Failures, error) {
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	list, err := e.Sidecars(ctx)
	if err != nil {
		return Failures{}, err
	}
	q := journal.Query{Outcomes: faults, Since: f.Since, Sees: e.sees, Limit: journal.MaxRows}
	if f.All {
		q.Outcomes = journal.Outcomes
	}
	if f.Target != "" {
		q.Keys = []string{leaseclient.ComponentOf(leaseclient.ExpandTarget(f.Target))}
		for _, p := range e.Policy().Locks(f.Target) {
			q.Keys = append(q.Keys, p.TargetID)
		}
		q.Keys = slices.DeleteFunc(q.Keys, func(key string) bool { return key == "" })
	}
	found, err := journal.Read(ctx, e.Journal, q)
	rows := slices.DeleteFunc(append([]journal.Row{}, found.Rows...), func(r journal.Row) bool { return !f.fits(r) })
	return Failures{Rows: rows, Notes: append(missingRows(found), withoutJournal(list)...)}, err
}

// missingRows returns notes about the rows that the journal lacks.
func missingRows(f journal.Found) (notes []string) {
	if f.LastGap != 0 {
		notes = append(notes, "Rows are missing, the latest from "+f.LastGap.String()+
			": Valkey had used 70 % of its maxmemory, or a sidecar had too many rows to write. The hourly counts include those runs.")
	}
	for _, outcome := range f.Full {
		notes = append(notes, fmt.Sprintf("The journal keeps the latest %d rows of the outcome %s, so older ones may be gone.", journal.MaxRows, outcome))
	}
	return notes
}

// withoutJournal returns a note if sidecars of a list write no journal.
func withoutJournal(l roster.List) []string {
	silent := slices.DeleteFunc(slices.Clone(l.Sidecars), func(s roster.Sidecar) bool { return s.Journal })
	if len(silent) == 0 {
		return nil
	}
	return []string{Count(len(silent), "sidecar records", "sidecars record") + " no failed runs, because of observe mode or an earlier version."}
}

// Recent has the failed runs of the last day.
type Recent struct {
	journal.Day
	// Latest has the newest rows of each outcome, apart from the requeued runs.
	Latest []journal.Row
	Notes  []string
}

// Recent reads the failed runs of the last day. The result has no counts if the journal cannot be read.
func (e *Explainer) Recent(ctx context.Context) Recent {
	day, dayErr := journal.LastDay(ctx, e.Journal, e.sees)
	found, err := journal.Read(ctx, e.Journal, journal.Query{Outcomes: faults, Since: day.Start, Sees: e.sees, Limit: maxLatest})
	if dayErr != nil || err != nil {
		return Recent{Notes: []string{NoJournal}}
	}
	found.Full = nil // only the latest rows are shown
	return Recent{Day: day, Latest: found.Rows, Notes: missingRows(found)}
}

// failed returns the rows of a target. It reads them once, and gives up on the journal after its first error.
func (in *inquiry) failed(ctx context.Context, target string) journal.Found {
	found, known := in.journal[target]
	if known || target == "" || slices.Contains(in.answer.Notes, NoJournal) {
		return found
	}
	ctx, cancel := context.WithTimeout(ctx, journalTimeout)
	defer cancel()
	found, err := journal.Read(ctx, in.Journal, journal.Query{Outcomes: journal.Outcomes, Keys: []string{target}, Sees: in.sees, Limit: maxFailed})
	if err != nil {
		in.note(NoJournal)
	}
	if found.More {
		in.note("The key has more failed runs. `fencerider failures --all --target KEY` lists them.")
	}
	// Ordinary deploys fill the list of requeues.
	found.Full = slices.DeleteFunc(found.Full, func(o jobs.Outcome) bool { return o == jobs.Requeued })
	for _, text := range missingRows(found) {
		in.note(text)
	}
	in.journal[target] = found
	return found
}

// addFailed adds the journal's rows to a lock, and their outcomes to its leases.
func (in *inquiry) addFailed(ctx context.Context, l *Lock) {
	for _, r := range in.failed(ctx, l.Identity.TargetID).Rows {
		switch {
		case r.Lock != l.Identity && r.WriteLock != l.Identity:
			continue
		case r.Outcome == jobs.ResultLost:
			in.addLostResult(l, r)
		default:
			l.Failed = append(l.Failed, r)
		}
		for i, e := range l.Last {
			// Jobs can share a lease. The worst of their outcomes is shown.
			isWorst := e.Run == nil || slices.Index(journal.Outcomes, r.Outcome) < slices.Index(journal.Outcomes, e.Run.Outcome)
			if r.Lock == l.Identity && slices.Contains(r.Tokens, e.Token) && isWorst {
				l.Last[i].Run = &r
			}
		}
	}
	slices.SortStableFunc(l.LostResults, func(a, b Party) int { return cmp.Compare(a.AgeMS, b.AgeMS) })
}

// addLostResult gives a row to the lost results of the reports that it covers, or else adds it as a further one.
func (in *inquiry) addLostResult(l *Lock, r journal.Row) {
	now, covered := leaseclient.StoreTime(time.Now().UnixMilli()), int64(0)
	for i, p := range l.LostResults {
		at := now - leaseclient.StoreTime(p.AgeMS)
		sameJob := strings.HasPrefix(p.Detail, strings.TrimSuffix(r.Job(), journal.Cut)) || strings.Contains(r.Job(), journal.Cut)
		inTime := at >= r.First.Add(-reportSlack) && at <= r.At.Add(reportSlack)
		if p.Run == nil && !p.Other && r.WriteLock == l.Identity && sameJob && inTime && covered < r.Times {
			l.LostResults[i].Run = &r
			covered++
		}
	}
	if covered == 0 {
		runs := slices.ContainsFunc(in.sidecars, func(s roster.Sidecar) bool { return s.Instance == r.Instance && s.PID == r.PID })
		who := Who{Principal: r.Principal, Instance: r.Instance, Host: r.Host, PID: r.PID, Gone: !runs}
		l.LostResults = append(l.LostResults, Party{Who: who, AgeMS: max(0, int64(now-r.At)), Detail: r.Job(), Run: &r})
	}
}

// Ending says in a few words how a run has ended. If several jobs may have made a refused write, the row's run is only one of them.
func Ending(r journal.Row) string {
	if r.Suspects != "" && r.Lock.TargetID != "" {
		return string(r.Outcome) + " (perhaps by another job)"
	}
	return strings.TrimSuffix(string(r.Outcome)+" ("+r.Cause+")", " ()")
}

// Reason says why a run has failed, as far as the sidecar knows.
func Reason(r journal.Row) string {
	if r.Outcome == jobs.Rejected {
		return "the worker has rejected the job; its log may say why"
	}
	what := jobs.RerunCause(r.Cause).Text()
	if r.WriteLock.TargetID != "" {
		what = "a write for " + r.WriteLock.TargetID + " was refused"
	}
	return strings.Trim(what+": "+r.Refusal, ": ")
}

// run writes a row of the journal, and its reason in a line of its own. about are further cells.
func (t table) run(indent string, r journal.Row, about ...string) {
	cells := append([]string{r.At.String(), Ending(r), cmp.Or(r.Lock.TargetID, "no key")}, about...)
	if r.InHandMS > 0 {
		cells = append(cells, "after "+Span(r.InHandMS))
	}
	if r.Times > 1 {
		cells = append(cells, fmt.Sprintf("%d times since %s", r.Times, r.First))
	}
	t.row(indent + strings.Join(cells, "  "))
	if reason := Reason(r); reason != "" {
		t.row(indent + "    " + reason)
	}
}

// runs writes rows of the journal with their jobs and sidecars.
func (t table) runs(indent string, rows []journal.Row) {
	for _, r := range rows {
		t.run(indent, r, cmp.Or(r.Job(), "no job"), Who{Host: r.Host, PID: r.PID}.String())
	}
}

// Print writes the rows as text.
func (f Failures) Print(w io.Writer) error {
	t := newTable(w)
	if len(f.Rows) == 0 {
		t.row("no failed run was found")
	}
	t.runs("", f.Rows)
	return t.end(f.Notes)
}
