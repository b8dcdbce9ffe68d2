package why

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

// Job describes a job that was looked up by its ID.
type Job struct {
	// Failed lists the job's failure journal rows, newest first. It is empty if the job is waiting
	// or running and has never failed.
	Failed []journal.Row `json:"failed_runs,omitempty"`
}

// withoutOwn returns a copy of rows without the rows that are already in j.Failed.
func (j *Job) withoutOwn(rows []journal.Row) []journal.Row {
	return slices.DeleteFunc(slices.Clone(rows), func(r journal.Row) bool {
		// Don't compare attempt counts. The job's rows and the lock's rows are read separately, so
		// the count of the same row can change in between.
		isSame := func(o journal.Row) bool {
			return o.Lock == r.Lock && o.Label == r.Label && o.Outcome == r.Outcome && o.Cause == r.Cause && o.First == r.First
		}
		return slices.ContainsFunc(j.Failed, isSame)
	})
}

// addJobByID looks up q.Text as a job ID or ID prefix, adds the job and its locks to the answer,
// and reports whether a job was found. A job that finished without ever failing can't be found,
// because its ID isn't recorded anywhere.
func (in *query) addJobByID(ctx context.Context, q Question) bool {
	within := q.Within.Canonical()
	within.TargetID = ""
	rows := in.readJournal(ctx, nil)
	items := in.visibleItems()

	known := jobsOf(rows)
	for _, item := range items {
		known = append(known, jobIDsOf(item)...)
	}
	isAsked := idMatcher(strings.TrimSpace(q.Text), known)
	rows = slices.DeleteFunc(rowsWith(rows, isAsked), func(r journal.Row) bool { return !within.Fits(r.Lock) })

	var locks []leaseclient.Identity
	add := func(id leaseclient.Identity) {
		if id.TargetID != "" && within.Fits(id) && !slices.Contains(locks, id) {
			locks = append(locks, id)
		}
	}
	for _, item := range items {
		if slices.ContainsFunc(jobIDsOf(item), isAsked) {
			add(item.Identity)
		}
	}
	latest := latestPerOutcome(rows)
	for _, r := range latest {
		add(r.Lock)
		add(r.WriteLock)
	}
	if len(rows)+len(locks) == 0 {
		return false
	}

	if more := len(rows) - len(latest); more > 0 {
		in.addNote(display.Count(more, "older row for this job ID is", "older rows for this job ID are") +
			" not shown. Run `fencerider failures --all --id ID` to list all failures.")
	}
	in.answer.Job = &Job{Failed: latest}
	in.addLocks(ctx, locks)
	return true
}

// jobIDsOf returns a label with the ID of each job that a report item names.
func jobIDsOf(item roster.Item) []jobs.Label {
	all := []jobs.Label{{MessageID: item.Job.MessageID}}
	for _, j := range item.Oldest {
		all = append(all, jobs.Label{MessageID: j.MessageID})
	}
	return all
}

// visibleItems returns the items in the sidecars' reports that belong to the requester and are
// within its scope.
func (in *query) visibleItems() []roster.Item {
	var items []roster.Item
	for _, s := range in.sidecars {
		for _, item := range s.Items {
			if in.inScope(item.Identity) && in.isOwn(cmp.Or(item.Principal, s.Principal)) {
				items = append(items, item)
			}
		}
	}
	return items
}
