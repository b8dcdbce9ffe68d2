package e2e

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestObserveModePredictsSupersededResults(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker("FENCERIDER_MODE=observe")
	old, later := p.TwoScans("ordered", "late", "retried")
	// The sidecar sees an acknowledgement before a later command of its channel.
	store := func(results ...amqp091.Publishing) {
		for _, m := range results {
			require.Equal(t, "stored", c.StoreResults(m))
			require.NoError(t, c.Channel.Qos(1, 0, false))
		}
	}

	job := c.Take(old["retried"])
	retried := c.SendMessage(harness.Unchanged(job))
	require.NoError(t, job.Ack(false))
	store(old["ordered"], later["ordered"], later["late"], old["late"], later["retried"], retried)
	c.Sidecar.Stop()

	assert.Equal(t, 2, strings.Count(c.Sidecar.Logs(), "would be refused"))
	assert.Contains(t, c.Sidecar.Logs(), `"code":"superseded"`)
	assert.Equal(t, "new old old", p.Value("ordered")+" "+p.Value("late")+" "+p.Value("retried"))
	assert.NotContains(t, p.Get("late"), "fence")
}
