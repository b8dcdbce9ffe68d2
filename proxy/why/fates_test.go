package why

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

func TestFailuresSaysWhereTheJobsAreAndHowToRunThemAgain(t *testing.T) {
	const resend, gone, kept = "fencerider dead-letters resend jobs --error TEXT", "gone from RabbitMQ", "None of the listed attempts"
	row := func(outcome jobs.Outcome, cause jobs.Outcome) journal.Row {
		return journal.Row{Outcome: outcome, Cause: string(cause), Label: jobs.Label{Queue: "jobs"}}
	}
	rejected := row(jobs.Rejected, "")
	suspected := row(jobs.ResultLost, jobs.Acknowledged)
	suspected.Suspects = "one of 2 jobs"
	for name, c := range map[string]struct {
		rows []journal.Row
		want string
	}{
		"nothing failed":            {nil, ""},
		"a rejection":               {[]journal.Row{rejected}, resend + kept},
		"a refusal, rejected":       {[]journal.Row{row(jobs.ResultLost, jobs.Rejected)}, resend + kept},
		"a refusal, acknowledged":   {[]journal.Row{row(jobs.ResultLost, jobs.Acknowledged)}, gone},
		"a refusal outside any job": {[]journal.Row{rejected, row(jobs.ResultLost, "")}, resend},
		"one of several jobs":       {[]journal.Row{suspected}, ""},
		"an error, acknowledged":    {[]journal.Row{rejected, row(jobs.Raised, "")}, resend + gone},
		"a retry":                   {[]journal.Row{row(jobs.Retried, "")}, kept},
	} {
		text := fmt.Sprint(fateNotes(c.rows))

		for _, part := range []string{resend, gone, kept} {
			assert.Equal(t, strings.Contains(c.want, part), strings.Contains(text, part), "%s: %s in %s", name, part, text)
		}
	}
}

func TestResendCommandNamesOnlyAQueueThatIsCertain(t *testing.T) {
	in := func(vhost, queue string) journal.Row {
		return journal.Row{Outcome: jobs.Rejected, VHost: vhost, Label: jobs.Label{Queue: queue}}
	}
	for want, rows := range map[string][]journal.Row{
		"`fencerider dead-letters list 'my jobs'`":       {in("/", "my jobs"), in("", "my jobs")},
		"`VHOST=shop fencerider dead-letters list jobs`": {in("shop", "jobs"), in("", "jobs")},
		"`fencerider dead-letters list QUEUE`":           {in("/", "jobs"), in("/", "mail")},
		"resend QUEUE --error":                           {in("/", "a-long-name"+journal.Ellipsis)},
		"`fencerider dead-letters resend QUEUE":          {in("shop", "jobs"), in("/", "jobs")},
	} {
		assert.Contains(t, fmt.Sprint(fateNotes(rows)), want)
	}
}

func TestFailuresSaysWhereARetryWaitsAndHowToStopIt(t *testing.T) {
	text := fmt.Sprint(clarifyingNotes([]journal.Row{{Outcome: jobs.Retried}}, time.Time{}))

	assert.Regexp(t, "countdown.*revoke", text)
}
