package why

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
)

func TestFilterMatchesIDPrefixAndKindPattern(t *testing.T) {
	rows := []journal.Row{
		{Label: jobs.Label{Kind: "tasks.ship", MessageID: "order-1234"}},
		{Label: jobs.Label{Kind: "tasks.bill", MessageID: "order-12345"}},
		{Label: jobs.Label{Kind: `App\Mail`, MessageID: "2d94839c-77aa"}, Suspects: `one of 2 jobs: q (App\Mail, id 2d94839c-77aa) or q (audit, id 39272adf-01)`},
		{Label: jobs.Label{Kind: "tasks_other", MessageID: "a-long-id-that-was-..."}},
	}
	for filter, want := range map[Filter]string{
		{ID: "order-1234"}:                     "tasks.ship",
		{ID: "order-123"}:                      "tasks.ship tasks.bill",
		{ID: "order-1"}:                        "",
		{ID: "2d94839c"}:                       `App\Mail`,
		{ID: "2d94839c-..."}:                   `App\Mail`,
		{ID: "39272adf"}:                       `App\Mail`,
		{ID: "a-long-id-that-was-cut"}:         "tasks_other",
		{ID: "order-1234", Kind: "tasks.bill"}: "",
		{Kind: "tasks.*"}:                      "tasks.ship tasks.bill",
		{Kind: "*.ship"}:                       "tasks.ship",
		{Kind: `App\*`}:                        `App\Mail`,
		{Kind: "audit"}:                        `App\Mail`,
		{Kind: "tasks"}:                        "",
	} {
		var kinds []string
		for _, r := range filter.apply(rows) {
			kinds = append(kinds, r.Kind)
		}
		assert.Equal(t, want, strings.Join(kinds, " "), "%+v", filter)
	}
}

// summaryOf returns the lines above the rows, with single spaces.
func summaryOf(t *testing.T, rows []journal.Row) (lines []string) {
	t.Helper()
	var text strings.Builder
	require.NoError(t, Failures{Rows: rows}.Print(&text))
	summary, _, _ := strings.Cut(text.String(), "\n\n")
	for line := range strings.Lines(summary) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return lines
}

func TestRowsOfOneCauseAreOneLineOfTheSummary(t *testing.T) {
	ship := jobs.Label{Kind: "ship"}
	rows := []journal.Row{
		{Outcome: jobs.Raised, Label: ship, Times: 1, Error: "KeyError: 'address'"},
		{Outcome: jobs.Requeued, Label: jobs.Label{Queue: "\x1b[2J"}, Times: 30},
	}
	for n := range 2500 {
		key := leaseclient.Identity{TargetID: fmt.Sprint("order-", n)}
		rows = append(rows,
			journal.Row{Outcome: jobs.Raised, Label: ship, Times: 2, Error: fmt.Sprint("ValueError: order ", n, " is empty")},
			journal.Row{Outcome: jobs.ResultLost, Cause: "rejected", Label: ship, Times: 1, WriteLock: key, Refusal: "policy_denied"},
		)
	}

	assert.Equal(t, []string{
		"ATTEMPTS ROWS OUTCOME KIND REASON",
		"5000 2500 raised ship ValueError: order * is empty",
		"2500 2500 result_lost (rejected) ship a write for * was refused: policy_denied",
		"30 1 requeued - the worker requeued the job; check the worker's log for the reason",
		"1 1 raised ship KeyError: 'address'",
	}, summaryOf(t, rows))
}

func TestSummaryKeepsFrequentMessagesApart(t *testing.T) {
	var rows []journal.Row
	add := func(n int, text string) {
		rows = append(rows, slices.Repeat([]journal.Row{{Outcome: jobs.Raised, Times: 1, Error: text}}, n)...)
	}
	add(40, "KeyError: 'currency'")
	add(9, "KeyError: 'iban'")
	for n := range 5 {
		add(1, fmt.Sprint("KeyError: ", n))
	}
	add(2, "TypeError: 'a'")
	add(1, "TypeError: 'b'")

	assert.Equal(t, []string{
		"ATTEMPTS ROWS OUTCOME KIND REASON",
		"40 40 raised - KeyError: 'currency'",
		"9 9 raised - KeyError: 'iban'",
		"5 5 raised - KeyError: *",
		"2 2 raised - TypeError: 'a'",
		"1 1 raised - TypeError: 'b'",
	}, summaryOf(t, rows))
}

func TestSummaryCountsTheCausesThatItLeavesOut(t *testing.T) {
	var rows []journal.Row
	for n := range maxSummaryLines + 3 {
		rows = append(rows, journal.Row{Outcome: jobs.Rejected, Label: jobs.Label{Kind: fmt.Sprint(n)}})
	}

	lines := summaryOf(t, rows)

	require.Len(t, lines, maxSummaryLines+2)
	assert.Contains(t, lines[maxSummaryLines+1], "and 3 less frequent causes")
}

func TestFailuresExplainsWhatIsEasyToMisread(t *testing.T) {
	since := time.UnixMilli(1000)
	bill := journal.Row{Label: jobs.Label{Kind: "night_tasks.bill"}, First: 1000}

	assert.Contains(t, fmt.Sprint(Filter{Kind: "Bill"}.similarKindNotes([]journal.Row{bill})), "Did you mean night_tasks.bill?")
	assert.Empty(t, Filter{Kind: "*.bill"}.similarKindNotes([]journal.Row{bill}))
	assert.Empty(t, clarifyingNotes([]journal.Row{bill}, since))
	assert.Contains(t, fmt.Sprint(clarifyingNotes([]journal.Row{{First: 999}}, since)), "including those before")
	assert.Contains(t, fmt.Sprint(clarifyingNotes([]journal.Row{{Cause: "lease_lost"}}, time.Time{})), "lease history")
}

func TestJobsThatShareARowAreNotOftenInterrupted(t *testing.T) {
	prefetched := journal.Row{Outcome: jobs.Requeued, Cause: jobs.ChannelClosed, Times: 250}

	assert.True(t, prefetched.MayBeCausedByDeploy())
}

func TestAnswerForAnIDHasEachRowOnce(t *testing.T) {
	rows := []journal.Row{{Outcome: jobs.Raised, Label: jobs.Label{MessageID: "bad"}, Error: "KeyError"}}
	var text strings.Builder

	require.NoError(t, Answer{Job: &Job{Failed: rows}, Locks: []Lock{{Failed: rows}}}.Print(&text, "bad"))

	assert.Equal(t, 1, strings.Count(text.String(), "KeyError"))
}

func TestFailingJobHasTheJournalsCountAlsoIfItsRowIsNotShown(t *testing.T) {
	job := jobs.FailingJob{Label: jobs.Label{MessageID: "bad"}, Requeues: 184}
	recent := Recent{searched: []journal.Row{{Outcome: jobs.Requeued, Label: job.Label, Times: 569}}}

	assert.Equal(t, 569, recent.RequeuesOf(job))
	assert.Equal(t, 184, Recent{}.RequeuesOf(job))
}
