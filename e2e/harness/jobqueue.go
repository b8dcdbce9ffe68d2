package harness

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// JobQueue is a queue of numbered jobs.
type JobQueue struct {
	*World
	Name string
	Sent int
}

// EachQueueType runs a test with a classic queue, and with a quorum queue that drops a job at its third return.
func EachQueueType(t *testing.T, singleActive bool, test func(t *testing.T, q *JobQueue)) {
	t.Helper()
	for kind, args := range map[string]amqp091.Table{"classic": {}, "quorum": {"x-delivery-limit": 2}} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			w := NewWorld(t)
			w.WithJobs()
			q := &JobQueue{World: w, Name: w.Queue + "-jobs"}
			args["x-queue-type"], args["x-single-active-consumer"] = kind, singleActive
			_, err := w.Channel.QueueDelete(q.Name, false, false, false)
			require.NoError(t, err)
			_, err = w.Channel.QueueDeclare(q.Name, true, false, false, false, args)
			require.NoError(t, err)
			test(t, q)
		})
	}
}

// BehindAnotherReplica is the reason that a sidecar gives for a job whose key another replica holds.
const BehindAnotherReplica = "another client holds the key's lease"

// SendJobs publishes a job for each letter, which is the job's target.
func (q *JobQueue) SendJobs(targets string) {
	q.T.Helper()
	for target := range strings.SplitSeq(targets, "") {
		body, err := json.Marshal(NumberedJob{target, q.Sent})
		require.NoError(q.T, err)
		m := amqp091.Publishing{Body: body, Headers: amqp091.Table{"target": target}}
		require.NoError(q.T, q.Channel.Publish("", q.Name, false, false, m))
		q.Sent++
	}
}

// Replica starts a sidecar whose leases outlast a busy machine's pauses.
func (q *JobQueue) Replica(settings ...string) *Sidecar {
	s := q.Start("plain", append(settings, "FENCERIDER_TTL_DEFAULT=30s")...)
	s.WaitReady()
	return s
}

// AckInOrder acknowledges the next jobs, which must have these numbers and be first runs.
func (q *JobQueue) AckInOrder(jobs <-chan amqp091.Delivery, numbers ...int) {
	q.T.Helper()
	for _, n := range numbers {
		d := ExpectNextJob(q.World, jobs, n)
		require.False(q.T, d.Redelivered, "the first run of job %d is marked as redelivered", n)
		require.NoError(q.T, d.Ack(false))
	}
}

// AssertIdle checks that a worker gets no job for a time.
func (q *JobQueue) AssertIdle(jobs <-chan amqp091.Delivery, d time.Duration) {
	q.T.Helper()
	select {
	case early := <-jobs:
		q.T.Fatalf("a job starts too early: %s", early.Body)
	case <-time.After(d):
	}
}

// PollOnce connects, does a job if basic.get returns one, and disconnects. It returns the number of that job.
func (q *JobQueue) PollOnce(s *Sidecar) (done []int) {
	q.T.Helper()
	conn := s.Worker().Conn
	ch, err := conn.Channel()
	require.NoError(q.T, err)
	d, ok, err := ch.Get(q.Name, false)
	require.NoError(q.T, err)
	if ok {
		require.NoError(q.T, d.Ack(false))
		done = append(done, DecodeJob(q.T, d).N)
	}
	require.NoError(q.T, conn.Close())
	return done
}
