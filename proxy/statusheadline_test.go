package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

func TestHeadlineShowsFleetProblems(t *testing.T) {
	beside := func(instance string, a roster.Activity) why.Fleet {
		return why.Fleet{Members: []why.Member{{Sidecar: roster.Sidecar{About: roster.About{Instance: instance}, Activity: a}}}}
	}
	rejectedAt := func(hour int) why.Recent {
		var hours [journal.Hours]int64
		hours[hour] = 3
		start := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
		return why.Recent{Day: journal.Day{Start: start, Counts: map[jobs.Outcome][journal.Hours]int64{jobs.Rejected: hours}}}
	}
	for name, c := range map[string]struct {
		fleet         why.Fleet
		failed        why.Recent
		want, earlier string
	}{
		"nothing":           {want: `good">ready<`},
		"its own report":    {fleet: beside("me", roster.Activity{State: "not ready: couchdb"}), want: `good">ready<`},
		"an old rejection":  {failed: rejectedAt(21), want: `good">ready<`},
		"recent rejections": {failed: rejectedAt(22), want: `good">ready<`, earlier: "3 jobs rejected since 22:00 UTC"},
		"a requeued job": {
			fleet: why.Fleet{Failing: []why.FailingJob{{}}},
			want:  `bad">ready; across all sidecars: 1 job keeps failing<`,
		},
		"a crashing job": {
			fleet: why.Fleet{Crashes: why.Crashes{Interrupted: []journal.Row{{}}}},
			want:  `bad">ready; across all sidecars: 1 job keeps failing<`,
		},
		"a hung worker": {
			fleet: beside("other", roster.Activity{State: "no consumer"}),
			want:  `warn">ready; across all sidecars: 1 other worker without a consumer<`,
		},
		"another sidecar": {
			fleet:   beside("other", roster.Activity{State: "not ready: couchdb", GivenUp: 2, LostResults: 1}),
			want:    `warn">ready; across all sidecars: 1 other sidecar not ready<`,
			earlier: "jobs rejected for exceeding max_requeues in the last 24 hours: 2; dropped results: 1",
		},
	} {
		v := pageView{Status: control.Status{Instance: "me"}, Fleet: &c.fleet, Failed: c.failed}
		var html strings.Builder

		v.setHeadline(c.fleet)

		require.NoError(t, page.Execute(&html, v), name)
		assert.Contains(t, html.String(), `<h1>Fencerider <span class="state `+c.want, name)
		assert.Equal(t, c.earlier, v.Earlier().Join("; "), name)
	}
}

func TestStatusPageLeadsWithThePresent(t *testing.T) {
	queue := roster.Queue{Name: "jobs", Waiting: 3, AtWorker: 1, OldestMS: 9000, Finished: 20, Failed: 2}
	fleet := why.Fleet{Members: []why.Member{{Sidecar: roster.Sidecar{Activity: roster.Activity{State: "ready", Queues: []roster.Queue{queue}}}}}}
	day := journal.Day{Start: time.Now(), Counts: map[jobs.Outcome][journal.Hours]int64{jobs.Rejected: {1}}}
	v := pageView{Fleet: &fleet, Failed: why.Recent{Day: day}, Status: control.Status{
		Instance: "me", Queues: []roster.Queue{queue}, Hints: []string{"correct the key"}, LostResults: []jobs.DroppedResult{{}}, LostTotal: 1,
	}}
	var html strings.Builder

	v.setHeadline(fleet)

	require.NoError(t, page.Execute(&html, v))
	assert.Regexp(t, `(?s)good">ready<.*correct the key.*<h2>Stuck.*<h2>Queues.*>6<.*>2<.*>9s<.*>40<.*>4<.*Past failures.*<h2>Dropped results`, html.String())
	assert.Equal(t, 1, strings.Count(html.String(), " by hour: "), "the rows of the chart")
}
