package e2e

import (
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWorkerKeepsItsConnectionWhileItsDocumentWaitsForALease(t *testing.T) {
	t.Parallel()
	const heartbeat = 3 * time.Second
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
rabbit: {acks: [{queue: "*", identity: {target_id: x}, acquire: on_delivery}]}
couch: {rules: [{database: "*", identity: {target_id: x}, acquire: on_write}]}`)
	holder := w.Start("plain", "FENCERIDER_TTL_DEFAULT=1m")
	s := w.Start("plain", "FENCERIDER_LEND_WAIT=30s", "FENCERIDER_WRITE_TIMEOUT=1m")
	holder.WaitReady()
	s.WaitReady()
	harness.PublishJobs(w, w.Queue, "x")
	_, jobs := harness.StartConsumer(holder, w.Queue, 1)
	job := harness.ExpectNextJob(w, jobs, 0)
	link, address := leasetest.NewLink(t, s.AMQP), w.WorkerAMQP()
	conn, err := amqp091.DialConfig(harness.WithHost(address, link.Addr()), amqp091.Config{Heartbeat: heartbeat})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })

	endSilence := link.HoldRequests()
	written := harness.Async(t, func() int { answer, _ := s.Put("x", `{}`); return answer.Code })
	<-time.After(4 * heartbeat) // the worker's only thread waits for the document
	require.NoError(t, job.Ack(false))
	status := written()
	endSilence()

	assert.Equal(t, http.StatusCreated, status)
	assert.NotContains(t, s.Logs(), "missed its heartbeats")
	_, err = conn.Channel()
	assert.NoError(t, err)
}
