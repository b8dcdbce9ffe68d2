package why

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// maxStalls is the maximum number of stalls that are described in one view.
const maxStalls = 5

// StallsHeading is the heading for a list of stalls.
const StallsHeading = "stalled queues"

// Stall is a stall together with the sidecar that reports it. Who is zero in that sidecar's own views.
type Stall struct {
	Who
	roster.Stall
}

// StallsOf returns the stalls that the sidecars report, longest first.
func StallsOf(sidecars []roster.Sidecar) (all []Stall) {
	for _, s := range sidecars {
		for _, stall := range s.Stalls {
			all = append(all, Stall{whoOf(s), stall})
		}
	}
	slices.SortStableFunc(all, func(a, b Stall) int { return cmp.Compare(b.AgeMS, a.AgeMS) })
	return all
}

// FirstStalls returns as many stalls as one view describes.
func FirstStalls(all []Stall) []Stall { return all[:min(len(all), maxStalls)] }

// hideForeignKeys removes the keys outside the requester's scope, and their holders, from stalls.
func (e *Explainer) hideForeignKeys(stalls []roster.Stall) {
	for i := range stalls {
		if !e.inScope(stalls[i].Identity) {
			stalls[i].Identity, stalls[i].Holder = leaseclient.Identity{}, ""
		}
	}
}

// addStalls adds the stalls of the requester's sidecars that may concern the answer's key: those that
// the key causes or, if it has no job in any sidecar, those that may keep its jobs in RabbitMQ.
func (in *query) addStalls() {
	locks := in.answer.Locks
	if in.answer.Document != nil {
		return
	}
	own := slices.DeleteFunc(slices.Clone(in.sidecars), func(s roster.Sidecar) bool { return !in.isOwn(s.Principal) })
	for _, s := range own {
		in.hideForeignKeys(s.Stalls)
	}
	hasJobs := slices.ContainsFunc(locks, func(l Lock) bool { return l.Holder != nil || len(l.Waiting) > 0 })
	in.answer.Stalls = FirstStalls(slices.DeleteFunc(StallsOf(own), func(s Stall) bool {
		return hasJobs && !slices.ContainsFunc(locks, func(l Lock) bool { return l.Identity == s.Identity })
	}))
}

// stalledByOtherKey returns a clause that says which other key keeps the jobs for id in RabbitMQ, or
// "" if none does.
func (a Answer) stalledByOtherKey(id leaseclient.Identity) string {
	i := slices.IndexFunc(a.Stalls, func(s Stall) bool { return s.Identity != id || id.TargetID == "" })
	if i < 0 {
		return ""
	}
	return a.Stalls[i].Summary() + ", so jobs for this key may be waiting in RabbitMQ"
}

// Lines describes the stall and what to do about it, in one sentence or two per line.
func (s Stall) Lines() []string {
	sidecar := "The sidecar"
	if s.Who != (Who{}) {
		sidecar = "The sidecar on " + s.String()
	}
	holder := "No holder of the key was found."
	if s.Holder != "" {
		holder = "The key is held by " + s.Holder + "."
	}
	progress := "No job has started for " + display.Duration(s.AgeMS) + "."
	unblock := "To unblock the key, follow the advice of `fencerider why " + s.Identity.TargetID + "`."
	switch {
	case s.Draining:
		progress, unblock = "The key's jobs are running, one at a time.", "The queue continues by itself as the backlog drains."
	case s.Identity.TargetID == "":
		unblock = "To see the key, add --all-owners."
	}
	limit, remedy := describeLimit(s.Stall)
	return []string{
		progress + " " + holder,
		fmt.Sprintf("%s has %s waiting, and fetches no more because %s.", sidecar, display.Count(s.Waiting, "job", "jobs"), limit),
		strings.TrimSpace(unblock + " " + remedy),
	}
}

// stalls prints each stall with its advice.
func (t table) stalls(all []Stall) {
	t.heading(StallsHeading, len(all))
	for _, s := range FirstStalls(all) {
		t.row("  " + s.Summary())
		for _, line := range s.Lines() {
			t.row("    " + line)
		}
	}
	if more := len(all) - maxStalls; more > 0 {
		t.row(fmt.Sprintf("  and %d more", more))
	}
}
