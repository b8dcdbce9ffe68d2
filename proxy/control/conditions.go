package control

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/condition"
	"github.com/starintel/fencerider/proxy/display"
)

// The names of the readiness checks that concern the sidecar itself rather than a server.
const (
	CheckLease   = "lease"
	CheckService = "service"
)

// noConsumerStateAfter is how long the worker must be without a consumer before the sidecar's state
// changes from "ready" to "no consumer". It is long enough that a normal worker restart doesn't
// change the state.
const noConsumerStateAfter = 20 * time.Second

// Evaluate returns the sidecar's conditions, in the order in which every view shows them.
func (s Status) Evaluate() condition.List {
	var all condition.List
	for _, state := range s.states() {
		all = append(all, condition.OfState(state))
	}
	if len(s.Stalls) > 0 && !s.Stalls[0].Draining {
		all = append(all, condition.Condition{Code: condition.Stalled, Level: condition.Critical, Text: "stalled", Detail: "stalled; " + s.Stalls[0].Summary()})
	}
	if len(all) == 0 {
		all = append(all, condition.OfState(condition.StateReady))
	}
	addIf := func(holds bool, c condition.Condition) {
		if holds {
			all = append(all, c)
		}
	}
	warning := func(code condition.Code, text, detail string) condition.Condition {
		return condition.Condition{Code: code, Level: condition.Warning, Text: text, Detail: detail}
	}
	notice := func(code condition.Code, text string) condition.Condition {
		return condition.Condition{Code: code, Level: condition.Notice, Text: text}
	}
	var unleased uint64
	for _, u := range s.Unleased {
		unleased += u.Count
	}
	failing := s.FailingTotal + s.InterruptedTotal

	addIf(failing > 0, condition.Failing(failing))
	addIf(s.GivenUpTotal > 0, condition.Rejected(s.GivenUpTotal))
	dropped := condition.Dropped(s.LostTotal)
	dropped.Detail = dropped.Text + " since the start"
	addIf(s.LostTotal > 0, dropped)
	addIf(len(s.Blocked) > 0, warning(condition.BlockedWrites, "writes are blocked", "locks: "+strconv.Itoa(len(s.Blocked))+" blocked"))
	if len(s.Stalls) > 0 && s.Stalls[0].Draining {
		all = append(all, warning(condition.Draining, "a queue is waiting for one key's backlog to drain", s.Stalls[0].Summary()))
	}
	addIf(s.Waiting != "", warning(condition.Waiting, "jobs or writes are waiting", s.Waiting))
	addIf(slices.ContainsFunc(s.Jobs, jobs.Status.NeedsAttention), condition.Stale())
	addIf(s.FailingNow > 0, warning(condition.FailingNow, "jobs are failing",
		display.Count(s.FailingNow, "attempt", "attempts")+" failed in the last minute, see `fencerider failures`"))
	addIf(s.NoConsumerMS > 0, notice(condition.NotConsuming, "the worker has had no consumer or job for "+display.Duration(s.NoConsumerMS)))
	addIf(unleased > 0, notice(condition.UnleasedJobs, "jobs without a lease: "+strconv.FormatUint(unleased, 10)+" since the start"))
	addIf(s.PolicyEdited, notice(condition.PolicyEdited, "the policy file was edited, run `fencerider reload` to apply it"))
	return all
}

// states returns every state other than "ready" that applies to the sidecar, most important first.
func (s Status) states() (states []string) {
	var servers, lease []string
	for _, c := range s.Checks {
		switch {
		case c.OK:
		case c.Name == CheckLease:
			lease = append(lease, condition.StateLease+c.State)
		case c.Name != CheckService:
			servers = append(servers, c.Name)
		case c.State == condition.StateShuttingDown:
			return []string{c.State}
		}
	}
	if s.Passive {
		states, lease = append(states, condition.StatePassive), nil // A passive sidecar wants no lease.
	}
	if s.Mode == "observe" {
		states = append(states, condition.StateObserving)
	}
	if len(servers) > 0 {
		return append(states, condition.StateNotReady+": "+strings.Join(servers, ", "))
	}
	states = append(states, lease...)
	// A worker that only publishes has no queues, and isn't expected to consume.
	if s.NoConsumerMS >= noConsumerStateAfter.Milliseconds() && len(s.Queues) > 0 {
		states = append(states, condition.StateNoConsumer)
	}
	return states
}
