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
	older := func(omitted int, items ...roster.Item) roster.Activity {
		return roster.Activity{Queues: []roster.Queue{{Name: "jobs"}}, Items: items, Omitted: omitted}
	}
	waiting := roster.Item{Kind: roster.Waiting, Queue: "jobs", Jobs: 3}
	atWorker := func(vhost string) roster.Item {
		return roster.Item{Kind: roster.AtWorker, Queue: "jobs", VHost: vhost, Jobs: 1}
	}
	const (
		noVHost    = " The number of ready messages in queue jobs is unknown: " + problemNoVHost + "."
		incomplete = " The counts of waiting jobs and jobs at workers are incomplete for "
	)
	for name, c := range map[string]struct {
		reports  []roster.Activity
		noBroker bool
		want     string
	}{
		"no sidecar":            {want: "jobs / 310 0 0 unknown"},
		"two sidecars":          {reports: []roster.Activity{current("/", 600, 1), current("/", 2, 4)}, want: "jobs / 310 602 5 unknown"},
		"two virtual hosts":     {reports: []roster.Activity{current("shop", 1, 2), current("/", 3, 4)}, want: "jobs / 310 3 4 unknown jobs shop 7 1 2 5"},
		"only another host":     {reports: []roster.Activity{current("shop", 1, 2)}, want: "jobs shop 7 1 2 5"},
		"an idle older sidecar": {reports: []roster.Activity{current("shop", 1, 2), older(0)}, want: "jobs shop 7 1 2 5"},
		"a busy older sidecar":  {reports: []roster.Activity{current("shop", 1, 2), older(0, atWorker("shop"), waiting)}, want: "jobs shop 7 4 3 5"},
		"an older sidecar whose jobs all wait": {
			reports: []roster.Activity{current("/", 1, 2), older(0, waiting)}, want: "jobs unknown unknown 3 0 unknown jobs / 310 1 2 unknown" + noVHost,
		},
		"an older sidecar in two virtual hosts": {
			reports: []roster.Activity{older(0, atWorker("shop"), atWorker("/"))}, want: "jobs unknown unknown 0 2 unknown jobs / 310 0 0 unknown" + noVHost,
		},
		"a full report of an older sidecar": {
			reports: []roster.Activity{older(9, atWorker("/"))}, want: "jobs / 310 0 1 unknown" + incomplete + "1 older sidecar whose report is truncated.",
		},
		"observe mode": {reports: []roster.Activity{{State: "observing"}}, want: "jobs / 310 0 0 unknown" + incomplete + "1 sidecar in observe mode."},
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
