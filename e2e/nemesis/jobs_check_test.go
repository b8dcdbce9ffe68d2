package nemesis

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// jobAttempt is one run of a job by one replica. Every document and message of the run carries it.
type jobAttempt struct {
	Replica, Target, Job, Run string
}

// jobEvent is a line in the journal that all workers share.
type jobEvent struct {
	jobAttempt
	// Event is began, stalled or refused.
	Event, Reason string
	// seen is when the nemesis has read the line. mayLackRecord is set if the sidecar was killed soon after.
	seen          time.Time
	mayLackRecord bool
}

// jobWrite is a document in CouchDB or a message in RabbitMQ, with its stamp.
type jobWrite struct {
	jobAttempt
	Step string
	// lease is the target of the lease in the stamp.
	lease string
	token uint64
}

// jobHistory is what the workers have noted, and what the servers hold afterwards.
type jobHistory struct {
	sent    []string
	journal []jobEvent
	writes  []jobWrite
	// blocked are the jobs of free targets that were not done while another target was busy.
	blocked []string
	// calm is the length of the journal before the first fault.
	calm int
}

// jobCheckers has one checker for each promise about jobs.
var jobCheckers = map[string]func(*jobHistory) []string{
	"no stale result": staleResults,
	"no lost job":     lostJobs,
	"no idle worker":  idleWorkers,
}

// staleResults finds runs that have written under another target's lease, or behind a run that another
// replica began later.
func staleResults(h *jobHistory) (out []string) {
	began := map[string]int{}
	for i, e := range h.journal {
		if e.Event == "began" {
			began[e.Run] = i
		}
	}
	for _, w := range h.writes {
		if w.lease != w.Target {
			out = append(out, fmt.Sprintf("%v has written under the lease of %q", w.jobAttempt, w.lease))
		} else if i := slices.IndexFunc(h.writes, func(o jobWrite) bool {
			return o.lease == w.lease && o.Replica != w.Replica && began[o.Run] > began[w.Run] && o.token <= w.token
		}); i >= 0 {
			out = append(out, fmt.Sprintf("%v has written with token %d, behind its successor %v with token %d", w.jobAttempt, w.token, h.writes[i].jobAttempt, h.writes[i].token))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// jobResults are the steps that a complete run has stored.
var jobResults = []string{"result", "message 0", "message 1", "message 2"}

// lostJobs returns the jobs of which no run has stored all its results.
func lostJobs(h *jobHistory) []string {
	steps, done := map[string][]string{}, map[string]bool{}
	for _, w := range h.writes {
		if slices.Contains(jobResults, w.Step) && !slices.Contains(steps[w.Run], w.Step) {
			steps[w.Run] = append(steps[w.Run], w.Step)
			done[w.Job] = done[w.Job] || len(steps[w.Run]) == len(jobResults)
		}
	}
	return slices.DeleteFunc(slices.Clone(h.sent), func(job string) bool { return done[job] })
}

// idleWorkers finds jobs that have waited for another target, and writes that were refused without a fault.
func idleWorkers(h *jobHistory) (out []string) {
	for _, job := range h.blocked {
		out = append(out, job+" has waited for a busy target")
	}
	for _, e := range h.journal[:h.calm] {
		if e.Event == "refused" {
			out = append(out, fmt.Sprintf("%v was refused without a fault: %s", e.jobAttempt, e.Reason))
		}
	}
	return out
}

func TestCheckersOfJobsFindWhatIsPlanted(t *testing.T) {
	t.Parallel()
	old, successor := jobAttempt{"a", "t", "job", "run 1"}, jobAttempt{"b", "t", "job", "run 2"}
	for name, c := range map[string]struct {
		checker string
		inject  func(*jobHistory)
	}{
		"nothing":                   {"", func(*jobHistory) {}},
		"a later lease":             {"no stale result", func(h *jobHistory) { h.writes[0].token = 3 }},
		"another target's lease":    {"no stale result", func(h *jobHistory) { h.writes[0].lease = "u" }},
		"a job without a run":       {"no lost job", func(h *jobHistory) { h.sent = append(h.sent, "other") }},
		"one message for another":   {"no lost job", func(h *jobHistory) { h.writes[2] = h.writes[3] }},
		"a job that waits":          {"no idle worker", func(h *jobHistory) { h.blocked = h.sent }},
		"a refusal without a fault": {"no idle worker", func(h *jobHistory) { h.calm = 3 }},
	} {
		h := &jobHistory{
			sent: []string{"job"}, writes: []jobWrite{{old, "first", "t", 1}}, calm: 1,
			journal: []jobEvent{{jobAttempt: old, Event: "began"}, {jobAttempt: successor, Event: "began"}, {jobAttempt: old, Event: "refused", Reason: "lease_lost"}},
		}
		for _, step := range jobResults {
			h.writes = append(h.writes, jobWrite{successor, step, "t", 2})
		}
		c.inject(h)
		for checker, check := range jobCheckers {
			if found := check(h); (len(found) > 0) != (checker == c.checker) {
				t.Errorf("%s: %q finds %q", name, checker, found)
			}
		}
	}
}
