package harness

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// JobConsumer is a worker of the queue of [World.WithJobs], with one job at a time.
type JobConsumer struct {
	*Sidecar
	Channel *amqp091.Channel
	Jobs    <-chan amqp091.Delivery
}

// StartJobConsumer starts a sidecar whose leases outlast a busy machine, and its worker.
func StartJobConsumer(w *World, build string, settings ...string) JobConsumer {
	w.T.Helper()
	k := JobConsumer{Sidecar: w.Start(build, append([]string{"FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s", "FENCERIDER_LOG_LEVEL=info"}, settings...)...)}
	k.WaitReady()
	k.Channel, k.Jobs = StartConsumer(k.Sidecar, w.Queue+"-jobs", 1)
	return k
}

// Receive sends a job, and returns its delivery. A job with an empty key has none.
func (k JobConsumer) Receive(key, kind, id string) amqp091.Delivery {
	w := k.World
	w.T.Helper()
	job := amqp091.Publishing{Headers: amqp091.Table{"task": kind}, MessageId: id}
	if key != "" {
		job.Headers["target"] = key
	}
	require.NoError(w.T, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
	return AwaitJob(w, k.Jobs)
}

// Reject sends a job, and has the worker reject it without requeueing.
func (k JobConsumer) Reject(key, kind, id string) {
	k.World.T.Helper()
	require.NoError(k.World.T, k.Receive(key, kind, id).Reject(false))
}

// Complete does a job that stores a new document.
func (k JobConsumer) Complete(key, kind, id string) {
	k.World.T.Helper()
	job := k.Receive(key, kind, id)
	k.MustPut(id, `{"target":"`+key+`"}`)
	require.NoError(k.World.T, job.Ack(false))
}

// DropResult does a job that writes for another key, and is rejected.
func (k JobConsumer) DropResult(key, kind, id, foreignKey string) {
	k.World.T.Helper()
	job := k.Receive(key, kind, id)
	require.Equal(k.World.T, http.StatusForbidden, SendThrough(k.Sidecar, http.MethodPut, "/"+id, `{"target":"`+foreignKey+`"}`).Code)
	require.NoError(k.World.T, job.Reject(false))
}

// CloseChannel closes the worker's channel, so that the next job goes to another worker.
func (k JobConsumer) CloseChannel() {
	k.World.T.Helper()
	require.NoError(k.World.T, k.Channel.Close())
}

// ReportError sends the error of a job on the event socket, as a worker without a library does.
func (k JobConsumer) ReportError(job amqp091.Delivery, errorType, message string) {
	t := k.World.T
	t.Helper()
	conn, err := net.Dial("unix", filepath.Join(k.Dir, "s", "events.sock"))
	require.NoError(t, err)
	defer conn.Close()
	_, err = fmt.Fprintf(conn, `{"failed":{"lease_id":%q,"type":%q,"message":%q}}`+"\n", job.Headers["x-fencerider-job-lease"], errorType, message)
	require.NoError(t, err)
}

// Requeue has the worker requeue its next jobs.
func (k JobConsumer) Requeue(times int) {
	k.World.T.Helper()
	for range times {
		require.NoError(k.World.T, AwaitJob(k.World, k.Jobs).Nack(false, true))
	}
}

// Crash ends the worker's channel in the middle of its next jobs.
func (k *JobConsumer) Crash(times int) {
	k.World.T.Helper()
	for range times {
		AwaitJob(k.World, k.Jobs)
		k.CloseChannel()
		k.Channel, k.Jobs = StartConsumer(k.Sidecar, k.World.Queue+"-jobs", 1)
	}
}

// RequeueUntil has a worker requeue each job until it gets a certain one. It returns the number of those runs.
func (k JobConsumer) RequeueUntil(id string) (runs int) {
	k.World.T.Helper()
	for job := AwaitJob(k.World, k.Jobs); ; job = AwaitJob(k.World, k.Jobs) {
		if job.MessageId == id {
			require.NoError(k.World.T, job.Ack(false))
			return runs
		}
		runs++
		require.Less(k.World.T, runs, 15, "the runs of %s", job.MessageId)
		require.NoError(k.World.T, job.Nack(false, true))
	}
}
