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
		fleet  why.Fleet
		failed why.Recent
		want   string
	}{
		"nothing":           {want: `good">ready<`},
		"its own report":    {fleet: beside("me", roster.Activity{State: "not ready: couchdb"}), want: `good">ready<`},
		"an old rejection":  {failed: rejectedAt(21), want: `good">ready<`},
		"recent rejections": {failed: rejectedAt(22), want: `warn">ready; across all sidecars: 3 jobs rejected since 22:00 UTC<`},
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
			fleet: beside("other", roster.Activity{State: "not ready: couchdb", GivenUp: 2, LostResults: 1}),
			want:  `bad">ready; across all sidecars: 2 jobs reached max_requeues, 1 result dropped, 1 other sidecar not ready<`,
		},
	} {
		v := pageView{Status: control.Status{Instance: "me"}, Word: "ready", Tone: toneGood, Fleet: &c.fleet, Failed: c.failed}
		var html strings.Builder

		v.addFleetToHeadline()

		require.NoError(t, page.Execute(&html, v), name)
		assert.Contains(t, html.String(), `<h1>Fencerider <span class="state `+c.want, name)
	}
}
