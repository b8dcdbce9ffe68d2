package why

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/proxy/roster"
)

func TestBacklogSumsTheReportsOfEachQueue(t *testing.T) {
	p, err := policy.Parse([]byte("version: 2\nrabbit: {acks: [{queue: jobs, key: id}, {queue: replies, fence: off}, {queue: 'mail.*', key: id}]}"), policy.ParseOptions{})
	require.NoError(t, err)
	broker := &Broker{VHost: "/", CountReady: func(_ context.Context, vhost string, queues []string) (counts []ReadyCount) {
		for _, queue := range queues {
			ready := map[string]*int{"/ jobs": new(310), "shop jobs": new(7), "shop jobs.dead": new(5)}
			counts = append(counts, ReadyCount{Ready: ready[vhost+" "+queue], Problem: "no access"})
		}
		return counts
	}, DeadQueue: func(queue string) string { return queue + ".dead" }}
	current := func(vhost string, waiting, atWorker int) roster.Activity {
		return roster.Activity{Queues: []roster.Queue{{Name: "jobs", VHost: vhost, Waiting: waiting, AtWorker: atWorker}}}
	}
	const incomplete = " The counts of waiting jobs and jobs at workers are incomplete for "
	for name, c := range map[string]struct {
		reports  []roster.Activity
		noBroker bool
		want     string
	}{
		"no sidecar":        {want: "jobs / 310 0 0 unknown"},
		"two sidecars":      {reports: []roster.Activity{current("/", 600, 1), current("/", 2, 4)}, want: "jobs / 310 602 5 unknown"},
		"two virtual hosts": {reports: []roster.Activity{current("shop", 1, 2), current("/", 3, 4)}, want: "jobs / 310 3 4 unknown jobs shop 7 1 2 5"},
		"only another host": {reports: []roster.Activity{current("shop", 1, 2)}, want: "jobs shop 7 1 2 5"},
		"observe mode":      {reports: []roster.Activity{{State: "observing"}}, want: "jobs / 310 0 0 unknown" + incomplete + "1 sidecar in observe mode."},
		"no address of RabbitMQ": {
			reports: []roster.Activity{current("/", 1, 2)}, noBroker: true, want: "jobs / unknown 1 2 unknown The number of ready messages in queue jobs is unknown: " + problemNoBroker + ".",
		},
	} {
		e := &Explainer{Policy: func() *policy.Policy { return p }, Broker: broker}
		if c.noBroker {
			e.Broker = nil
		}
		var o Overview
		for i, a := range c.reports {
			o.Sidecars = append(o.Sidecars, roster.Sidecar{About: roster.About{Host: strings.Repeat("h", i)}, Activity: a})
		}

		o.Backlogs = e.backlogs(t.Context(), o.Sidecars)

		var out strings.Builder
		require.NoError(t, o.Print(&out))
		_, rows, _ := strings.Cut(out.String(), "DEAD-LETTERED")
		uncounted := "Dead-lettered messages weren't counted in jobs.dead: no access. Run `fencerider dead-letters count jobs`."
		assert.Equal(t, strings.Contains(c.want, "jobs / 310"), strings.Contains(rows, uncounted), name)
		rows = strings.Replace(rows, uncounted, "", 1)
		assert.Equal(t, c.want, strings.Join(strings.Fields(rows), " "), name)
	}
}
