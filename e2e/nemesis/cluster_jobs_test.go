//go:build cluster

package nemesis

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"syscall"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// leadingNode leads the queue of jobs, and crashingNode has the workers that wait.
	leadingNode  = 0
	crashingNode = 1
	// visitsToStay is the number of workers that come and go until a sidecar keeps their waiting job.
	visitsToStay = 3
)

// queueWorkers crashes a node of RabbitMQ whose workers wait for a busy key, and follows
// docs/high-availability.md#stuck-jobs-after-a-rabbitmq-node-crashes.
// No job is lost, and no stale write passes.
func (w *clusterWorld) queueWorkers() {
	t := w.T
	w.WithJobs()
	near := w.Start("guarded", w.at(leadingNode)...)
	far := w.Start("guarded", w.at(crashingNode)...)
	visited := w.Start("guarded", w.at(crashingNode)...)
	for _, s := range []*harness.Sidecar{near, far, visited} {
		s.WaitReady()
	}

	// One worker keeps the key busy.
	w.sendJobs("busy", "running")
	var running amqp091.Delivery
	poller := w.workerAt(near)
	leasetest.Eventually(t, "the first job runs", func() (hasJob bool) {
		running, hasJob, _ = poller.Get(w.jobQueue(), false)
		return hasJob
	})

	// At the other node, one job stays without a consumer, four wait behind it, and one of another key runs.
	w.sendJobs("busy", "staying")
	w.visit(visited)
	farJobs := w.consume(far)
	w.sendJobs("other", "interrupted")
	interrupted := harness.Receive(t, "a job of the other key", farJobs)
	waiting := []string{"waiting-1", "waiting-2", "waiting-3", "waiting-4"}
	w.sendJobs("busy", waiting...)
	w.awaitWaitingJobs(far, len(waiting))

	w.fail("rabbitmq", crashingNode, syscall.SIGKILL, func() {})

	nearJobs := w.consume(near)
	workOff := func(what string, jobs ...string) {
		leasetest.EventuallyIn(t, nodeStart, what, func() bool {
			select {
			case d := <-nearJobs:
				w.finish(near, d)
			default:
			}
			stored := w.storedJobs()
			return !slices.ContainsFunc(jobs, func(job string) bool { return !slices.Contains(stored, job) })
		})
	}
	w.finish(near, running)
	w.sendJobs("busy", "later")
	workOff("both keys go on while the node is down", "interrupted", "later")
	interrupted.MessageId = "stale"
	assert.Equal(t, http.StatusForbidden, w.store(far, interrupted), "the write of the interrupted run")

	w.c.heal(t)
	workOff("the node's return frees the jobs that have waited beside a consumer", waiting...)

	if w.version() < "4.3" {
		leasetest.EventuallyIn(t, nodeStart, "the queue has one unacknowledged job, and no channel has it", func() bool {
			return w.unacknowledged("list_queues") == 1 && w.unacknowledged("list_channels") == 0
		})
		w.onLeadingNode("rabbitmq-upgrade", "drain")
		w.onLeadingNode("rabbitmq-upgrade", "revive")
		nearJobs = w.consume(near)
	}
	workOff("a new leader frees the job that has stayed", "staying")

	assert.ElementsMatch(t, append(waiting, "running", "staying", "interrupted", "later"), w.storedJobs())
	for _, change := range w.Changes() {
		assert.Equal(t, change.By, fmt.Sprint(change.Token), "%s is stored under the lease of its own run", change.ID)
	}
}

func (w *clusterWorld) jobQueue() string { return w.Queue + "-jobs" }

func (w *clusterWorld) sendJobs(key string, ids ...string) {
	for _, id := range ids {
		job := amqp091.Publishing{MessageId: id, Headers: amqp091.Table{"target": key}, DeliveryMode: amqp091.Persistent}
		require.NoError(w.T, w.Channel.Publish("", w.jobQueue(), false, false, job))
	}
}

// workerAt connects a worker with a prefetch of two to a sidecar.
func (w *clusterWorld) workerAt(s *harness.Sidecar) *jobChannel {
	var conn *amqp091.Connection
	leasetest.Eventually(w.T, "the worker connects", func() (err error) {
		conn, err = amqp091.Dial(w.c.url("amqp", "worker", s.AMQP))
		return err
	})
	w.T.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(w.T, err)
	require.NoError(w.T, ch.Qos(2, 0, false))
	return &jobChannel{Channel: ch, conn: conn}
}

// jobChannel is a worker's channel, with its connection.
type jobChannel struct {
	*amqp091.Channel
	conn *amqp091.Connection
}

func (w *clusterWorld) consume(s *harness.Sidecar) <-chan amqp091.Delivery {
	jobs, err := w.workerAt(s).Consume(w.jobQueue(), "", false, false, false, false, nil)
	require.NoError(w.T, err)
	return jobs
}

// visit lets workers come and go, each while the sidecar has one waiting job.
func (w *clusterWorld) visit(s *harness.Sidecar) {
	for range visitsToStay {
		leasetest.Eventually(w.T, "the job is in its queue", func() bool { return w.QueueDepth(w.jobQueue()) == 1 })
		visitor := w.workerAt(s)
		_, err := visitor.Consume(w.jobQueue(), "", false, false, false, false, nil)
		require.NoError(w.T, err)
		w.awaitWaitingJobs(s, 1)
		require.NoError(w.T, visitor.conn.Close())
	}
}

func (w *clusterWorld) awaitWaitingJobs(s *harness.Sidecar, jobs int) {
	leasetest.Eventually(w.T, "the jobs wait in the sidecar", func() bool {
		return s.Metric(`fencerider_jobs{state="waiting"}`) == float64(jobs)
	})
}

// store writes the result of a job as a worker without a library does, and returns the status.
func (w *clusterWorld) store(s *harness.Sidecar, job amqp091.Delivery) int {
	result := fmt.Sprintf(`{"target": "%s", "by": "%s"}`, job.Headers["target"], job.Headers["x-fencerider-job-token"])
	return w.c.request(w.T.Context(), "worker", http.MethodPut, s.Couch+"/"+w.DB+"/"+job.MessageId, result).Code
}

func (w *clusterWorld) finish(s *harness.Sidecar, job amqp091.Delivery) {
	require.NotEmpty(w.T, job.MessageId, "the worker keeps its connection")
	require.Equal(w.T, http.StatusCreated, w.store(s, job), "the result of %s", job.MessageId)
	require.NoError(w.T, job.Ack(false))
}

func (w *clusterWorld) storedJobs() (ids []string) {
	for _, change := range w.Changes() {
		ids = append(ids, change.ID)
	}
	return ids
}

func (w *clusterWorld) version() string {
	return string(w.onLeadingNode("rabbitmqctl", "version"))
}

// unacknowledged sums up a list of rabbitmqctl.
func (w *clusterWorld) unacknowledged(list string) (sum int) {
	var rows []struct {
		Messages int `json:"messages_unacknowledged"`
	}
	out := w.onLeadingNode("rabbitmqctl", list, "messages_unacknowledged", "--formatter", "json")
	require.NoError(w.T, json.Unmarshal(out, &rows), string(out))
	for _, row := range rows {
		sum += row.Messages
	}
	return sum
}

// onLeadingNode runs one of RabbitMQ's programs, and returns its output.
func (w *clusterWorld) onLeadingNode(program string, args ...string) []byte {
	ctx, cancel := context.WithTimeout(w.T.Context(), nodeStart)
	defer cancel()
	cmd := exec.CommandContext(ctx, w.c.cache+"/latest/lib/rabbitmq/sbin/"+program, args...)
	cmd.Env = w.c.nodes["rabbitmq"][leadingNode].env
	out, err := cmd.Output()
	require.NoError(w.T, err, harness.Stderr(err))
	return out
}
