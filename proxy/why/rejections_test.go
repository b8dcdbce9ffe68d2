package why

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

func TestRejectionsIncludeThoseWithALostResult(t *testing.T) {
	row := func(outcome jobs.Outcome, cause jobs.Outcome, queue string) journal.Row {
		return journal.Row{Outcome: outcome, Cause: string(cause), Label: jobs.Label{Queue: queue}}
	}
	recent := Recent{
		Day: journal.Day{Counts: map[jobs.Outcome][journal.Hours]int64{jobs.Rejected: {0: 2}}},
		searched: []journal.Row{
			row(jobs.Rejected, "", "jobs"), row(jobs.Rejected, "", "jobs"), row(jobs.Requeued, "", "other"),
			row(jobs.ResultLost, jobs.Rejected, "mails"), row(jobs.ResultLost, jobs.Acknowledged, "other"),
		},
	}

	sum := recent.Rejections()

	assert.Equal(t, 3, sum.Total)
	assert.Equal(t, []RejectingQueue{{Name: "jobs"}, {Name: "mails"}}, sum.Queues)
}
