package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func alertsOfKind(s *harness.Sidecar, kind string) float64 {
	return s.Metric(`fencerider_alerts_total{kind="` + kind + `"}`)
}

func TestJobThatComesBackAfterSupersededRaisesAnAlert(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	requeuing := p.startStoringWorker()
	retrying := p.consume(requeuing.sidecar, "-results")
	old, later := p.twoScans("requeued", "retried")
	requeuing.store(later["requeued"], later["retried"])
	alerts := func() float64 { return alertsOfKind(requeuing.sidecar, "job_superseded") }

	job := requeuing.take(old["requeued"])
	for range 3 {
		require.Equal(t, "superseded", requeuing.write(job.Body))
		require.Equal(t, "superseded", requeuing.write(job.Body))
		require.NoError(t, job.Nack(false, true))
		job = harness.Receive(t, "the next run", requeuing.jobs)
	}
	assert.Zero(t, alerts())
	requeuing.write(job.Body)
	assert.Equal(t, 1.0, alerts())

	m := old["retried"]
	for range 4 {
		job = retrying.take(m)
		require.Equal(t, "superseded", retrying.write(job.Body))
		m = retrying.send(amqp091.Publishing{Body: job.Body})
		require.NoError(t, job.Ack(false))
	}
	assert.Equal(t, 2.0, alerts())
	waitForCommandOutput(requeuing.sidecar, "status", "job_superseded requeued "+requeuing.queue, "job_superseded retried "+retrying.queue)
}

func TestStoringWorkerThatSharesTheSendersLockRaisesAnAlert(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.consume(p.startWith(strings.Replace(storerPolicy, "actor_name: storer", "actor_name: scanner", 1)), "-results")
	old, later := p.twoScans("a")

	c.duringJob(later["a"], func() string { return "no write" })
	assert.Zero(t, alertsOfKind(c.sidecar, "origin_shared_lock"))

	assert.Equal(t, "stored, stored", c.store(later["a"], old["a"]))
	assert.Equal(t, 1.0, alertsOfKind(c.sidecar, "origin_shared_lock"))
	waitForCommandOutput(c.sidecar, "status", "origin_shared_lock a "+c.queue, "a different actor_name")
	r, err := http.NewRequest(http.MethodGet, "http://"+c.sidecar.Admin+"/", nil)
	require.NoError(t, err)
	page, err := p.Send(r)
	require.NoError(t, err)
	assert.Contains(t, page.Body, "a different actor_name")
}
