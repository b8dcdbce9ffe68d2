package nemesis

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/why"
)

// recordKill excuses the runs whose records may die with a replica's sidecar: those in its hand, and those that it has not written.
func (c *jobCampaign) recordKill(p *jobReplica) {
	c.collect()
	for i, e := range c.h.journal {
		if e.Replica == p.name && time.Since(e.seen) < longestJob {
			c.h.journal[i].mayLackRecord = true
		}
	}
}

// checkRecords waits until `fencerider failures` agrees with what the workers saw.
func (c *jobCampaign) checkRecords() {
	var found why.Failures
	leasetest.Eventually(c.t, "the records agree with the workers", func() error {
		c.collect()
		found = why.Failures{}
		var said strings.Builder
		failures := c.w.Command(nil, "failures", "--all", "--json")
		failures.Stderr = &said
		out, err := failures.Output()
		if err != nil { // on a busy machine, the command can run out of time
			return fmt.Errorf("failures: %w: %s", err, said.String())
		}
		require.NoError(c.t, json.Unmarshal(out, &found))
		if wrong := wrongRecords(&c.h, found.Rows); len(wrong) > 0 {
			return errors.New(strings.Join(wrong, "\n"))
		}
		return nil
	})
	assert.NotEmpty(c.t, found.Rows, "the faults have interrupted runs")
	c.t.Logf("%d rows of failed runs", len(found.Rows))
}

// wrongRecords finds interrupted runs without a row, last runs with one, and rows of unknown jobs. A run is known by the token of
// its first stored write.
//
// The tokens also say whether a job has run again. The order in which runs begin does not: a worker can begin a lost delivery
// behind the job's last run, from its buffer or after a pause.
func wrongRecords(h *jobHistory, rows []journal.Row) (out []string) {
	for _, e := range h.journal {
		first := slices.IndexFunc(h.writes, func(w jobWrite) bool { return w.Run == e.Run && w.Step == "first" })
		if e.Event != "began" || first < 0 {
			continue
		}
		token := h.writes[first].token
		runsAgain := slices.ContainsFunc(h.writes, func(w jobWrite) bool { return w.Job == e.Job && w.token > token })
		hasRow := slices.ContainsFunc(rows, func(r journal.Row) bool {
			return r.MessageID == e.Job && slices.Contains(r.Tokens, token)
		})
		if hasRow != runsAgain && (hasRow || !e.mayLackRecord) {
			out = append(out, fmt.Sprintf("%v: has a row %v, runs again %v", e.jobAttempt, hasRow, runsAgain))
		}
	}
	for _, r := range rows {
		isInterruption := r.Outcome == jobs.Repeated || r.Outcome == jobs.Requeued
		if !isInterruption || !slices.Contains(h.sent, r.MessageID) || !strings.HasPrefix(r.MessageID, r.Lock.TargetID+"/") {
			out = append(out, fmt.Sprintf("no worker has seen %+v", r))
		}
	}
	return out
}

func TestCheckerOfRecordsDetectsInjectedViolations(t *testing.T) {
	t.Parallel()
	old, successor := jobAttempt{"a", "t", "t/1", "run 1"}, jobAttempt{"b", "t", "t/1", "run 2"}
	h := &jobHistory{
		sent: []string{"t/1"}, writes: []jobWrite{{old, "first", "t", 1}, {successor, "first", "t", 2}},
		journal: []jobEvent{{jobAttempt: old, Event: "began"}, {jobAttempt: successor, Event: "began"}},
	}
	row := func(key string, tokens ...uint64) []journal.Row {
		return []journal.Row{{Outcome: jobs.Repeated, Lock: leaseclient.Identity{TargetID: key}, Label: jobs.Label{MessageID: "t/1"}, Tokens: tokens}}
	}

	assert.Empty(t, wrongRecords(h, row("t", 1)))
	assert.Len(t, wrongRecords(h, nil), 1, "a missing row")
	assert.Len(t, wrongRecords(h, row("t", 2, 1)), 1, "a row of a healthy run")
	assert.Len(t, wrongRecords(h, row("u", 1)), 1, "another key")

	buffered := jobAttempt{"a", "t", "t/1", "run 3"}
	h.journal = append(h.journal, jobEvent{jobAttempt: buffered, Event: "began"})
	assert.Empty(t, wrongRecords(h, row("t", 1)), "a lost delivery begins behind the last run")
	h.writes = append(h.writes, jobWrite{buffered, "first", "t", 2})
	assert.Empty(t, wrongRecords(h, row("t", 1)), "it writes under the last run's lease")
	assert.Len(t, wrongRecords(h, nil), 1, "a missing row beside it")
}
