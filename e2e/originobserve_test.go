package e2e

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestObserveModePredictsSupersededResults(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker("FENCERIDER_MODE=observe")
	old, later := p.twoScans("ordered", "late", "retried")
	// The sidecar sees an acknowledgement before a later command of its channel.
	store := func(results ...amqp091.Publishing) {
		for _, m := range results {
			require.Equal(t, "stored", c.store(m))
			require.NoError(t, c.Channel.Qos(1, 0, false))
		}
	}

	job := c.take(old["retried"])
	retried := c.send(unchanged(job))
	require.NoError(t, job.Ack(false))
	store(old["ordered"], later["ordered"], later["late"], old["late"], later["retried"], retried)
	c.sidecar.Stop()

	assert.Equal(t, 2, strings.Count(c.sidecar.Logs(), "would be refused"))
	assert.Contains(t, c.sidecar.Logs(), `"code":"superseded"`)
	assert.Equal(t, "new old old", p.value("ordered")+" "+p.value("late")+" "+p.value("retried"))
	assert.NotContains(t, p.Get("late"), "fence")
}
