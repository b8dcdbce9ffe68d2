package clients

import (
	"path/filepath"
	"strconv"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// twoChannels publishes as many results as its argument says, each of the size in the job's body, and then acknowledges. It
// waits for no confirm. The second argument is the function that creates the channel of the results.
//
// The frames of a job leave in amqplib's order, but in one write. Between two writes, a busy machine can pause the worker for
// longer than the sidecar waits. The tests of package rabbit check that wait in virtual time.
const twoChannels = `(async () => {
  const queue = process.env.WORKER_QUEUE
  const broker = await require('amqplib').connect(process.env.AMQP_URL, { writableHighWaterMark: 1 << 24 })
  const socket = broker.connection.stream
  const input = await broker.createChannel(), output = await broker[process.argv[2]]()
  await input.prefetch(1)
  await input.consume(queue + '-jobs', (job) => {
    socket.cork()
    for (let left = Number(process.argv[1]); left > 0; left--) {
      output.publish('', queue, Buffer.alloc(Number(job.content)), { headers: { target: 'x' } })
    }
    input.ack(job)
    setImmediate(() => setImmediate(() => socket.uncork())) // amqplib writes in the first turn
  })
})()`

func TestQueueWorkerAmqplibKeepsResultsOfASecondChannel(t *testing.T) {
	t.Parallel()
	for _, create := range []string{"createChannel", "createConfirmChannel"} {
		t.Run(create, func(t *testing.T) {
			t.Parallel()
			checkKeepsSecondChannelResults(t, create)
		})
	}
}

func checkKeepsSecondChannelResults(t *testing.T, create string) {
	const replicas, jobs, each = 3, 60, 20
	w := harness.NewWorld(t)
	w.WithJobs()
	var sidecars []*harness.Sidecar
	for range replicas {
		s := w.Start("plain", "FENCERIDER_TTL_DEFAULT=2m")
		s.WaitReady()
		sidecars = append(sidecars, s)
		beginWorker(w, s, queueWorker{
			command: []string{"node", "-e", twoChannels, strconv.Itoa(each), create},
			env:     []string{"NODE_PATH=" + filepath.Join(npmModules(t), "node_modules")},
		})
	}
	leasetest.Eventually(t, "all replicas consume", func() bool {
		q, err := w.Channel.QueueDeclarePassive(w.Queue+"-jobs", true, false, false, false, nil)
		return err == nil && q.Consumers == replicas
	})

	for n := range jobs {
		size := []int{100, 30_000, 70_000}[n%3] + n
		job := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte(strconv.Itoa(size))}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
	}

	for done := 1; done <= jobs; done++ {
		leasetest.Eventually(t, "the results of a further job arrive", func() bool { return w.QueueDepth(w.Queue) >= done*each })
	}
	for _, s := range sidecars {
		require.NotContains(t, s.Logs(), "a result is lost")
	}
}
