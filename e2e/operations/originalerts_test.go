package operations

import (
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestJobThatComesBackAfterSupersededRaisesAnAlert(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	requeuing := p.StartStoringWorker()
	retrying := p.Consume(requeuing.Sidecar, "-results")
	old, later := p.TwoScans("requeued", "retried")
	requeuing.StoreResults(later["requeued"], later["retried"])
	alerts := func() float64 { return harness.AlertsOfKind(requeuing.Sidecar, "job_superseded") }

	job := requeuing.Take(old["requeued"])
	for range 3 {
		require.Equal(t, "superseded", requeuing.WriteDocument(job.Body))
		require.Equal(t, "superseded", requeuing.WriteDocument(job.Body))
		require.NoError(t, job.Nack(false, true))
		job = harness.Receive(t, "the next run", requeuing.Jobs)
	}
	assert.Zero(t, alerts())
	requeuing.WriteDocument(job.Body)
	assert.Equal(t, 1.0, alerts())

	m := old["retried"]
	for range 4 {
		job = retrying.Take(m)
		require.Equal(t, "superseded", retrying.WriteDocument(job.Body))
		m = retrying.SendMessage(amqp091.Publishing{Body: job.Body})
		require.NoError(t, job.Ack(false))
	}
	assert.Equal(t, 2.0, alerts())
	harness.WaitForCommandOutput(requeuing.Sidecar, "status", "job_superseded requeued "+requeuing.JobQueue, "job_superseded retried "+retrying.JobQueue)
}

func TestStoringWorkerThatSharesTheSendersLockRaisesAnAlert(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.Consume(p.StartSidecar(strings.Replace(harness.StorerPolicy, "actor_name: storer", "actor_name: scanner", 1)), "-results")
	old, later := p.TwoScans("a")

	c.DuringJob(later["a"], func() string { return "no write" })
	assert.Zero(t, harness.AlertsOfKind(c.Sidecar, "origin_shared_lock"))

	assert.Equal(t, "stored, stored", c.StoreResults(later["a"], old["a"]))
	assert.Equal(t, 1.0, harness.AlertsOfKind(c.Sidecar, "origin_shared_lock"))
	harness.WaitForCommandOutput(c.Sidecar, "status", "origin_shared_lock a "+c.JobQueue, "a different actor_name")
	r, err := http.NewRequest(http.MethodGet, "http://"+c.Sidecar.Admin+"/", nil)
	require.NoError(t, err)
	page, err := p.Send(r)
	require.NoError(t, err)
	assert.Contains(t, page.Body, "a different actor_name")
}
