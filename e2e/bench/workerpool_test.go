package bench

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// requeueDelay is how long a job stays away that has found its lock taken.
	requeueDelay = 250 * time.Millisecond
	// longestJobGap is how long a round waits for the end of its next job.
	longestJobGap = time.Minute
)

// poolShape describes the workers. Each has one consumer, which feeds its threads.
type poolShape struct{ workers, threads, prefetch int }

func (s poolShape) String() string {
	return fmt.Sprintf("workers=%d,threads=%d,prefetch=%d", s.workers, s.threads, s.prefetch)
}

// workerPool is the running workers of a contender.
type workerPool struct {
	contender
	producer *amqp091.Channel
	// exchange takes the jobs, with their keys as routing keys.
	exchange string
	results  chan jobResult
}

// jobResult is one run of the job with an index in its schedule.
type jobResult struct {
	index        int
	starts, ends time.Time
	err          error
}

// startWorkers starts workers until the benchmark ends, and warms them up.
func (c contender) startWorkers(b *testing.B, shape poolShape) *workerPool {
	k := &workerPool{contender: c, producer: channelOf(b, c.broker), exchange: leaseclient.NewID("crew"), results: make(chan jobResult, 4096)}
	kind, queues := "fanout", 1
	if c.hashed {
		kind, queues = "x-consistent-hash", shape.workers*shape.threads
		shape = poolShape{workers: queues, threads: 1, prefetch: max(1, shape.prefetch/shape.threads)}
	}
	require.NoError(b, k.producer.ExchangeDeclare(k.exchange, kind, false, true, false, false, nil))
	k.declare(b, k.delayQueue(), amqp091.Table{"x-message-ttl": requeueDelay.Milliseconds(), "x-dead-letter-exchange": k.exchange})
	names := makeKeys(k.exchange, queues)
	for _, queue := range names {
		const weight = "1"
		k.declare(b, queue, nil)
		require.NoError(b, k.producer.QueueBind(queue, weight, k.exchange, false, nil))
	}
	for i := range shape.workers {
		k.startWorker(b, c.entries[i%len(c.entries)], names[i%queues], shape)
	}
	// The first job of a sidecar in each shard takes longer.
	k.run(b, distinctJobs(128, 0))
	return k
}

func (k *workerPool) delayQueue() string { return k.exchange + "-later" }

func (k *workerPool) declare(b *testing.B, queue string, arguments amqp091.Table) {
	_, err := k.producer.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(b, err)
	b.Cleanup(func() { _, _ = k.producer.QueueDelete(queue, false, false, false) })
}

// startWorker starts a worker that runs until stop is called or the benchmark ends.
func (k *workerPool) startWorker(b *testing.B, entry, queue string, shape poolShape) (stop func()) {
	conn, err := amqp091.Dial(entry)
	require.NoError(b, err)
	var threads sync.WaitGroup
	stop = sync.OnceFunc(func() {
		_ = conn.Close()
		threads.Wait()
	})
	b.Cleanup(stop)
	ch, err := conn.Channel()
	require.NoError(b, err)
	require.NoError(b, ch.Qos(shape.prefetch, 0, false))
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(b, err)
	for range shape.threads {
		locks := k.open(b)
		threads.Go(func() {
			for d := range deliveries {
				if conn.IsClosed() {
					return
				}
				if err := k.handle(ch, d, locks); err != nil {
					k.results <- jobResult{err: err}
				}
			}
		})
	}
	return stop
}

// handle runs a job under its lock, or requeues it.
func (k *workerPool) handle(ch *amqp091.Channel, d amqp091.Delivery, locks lockSession) error {
	var result jobResult
	var work time.Duration
	if _, err := fmt.Sscan(string(d.Body), &result.index, &work); err != nil {
		return err
	}
	key := fmt.Sprint(d.Headers["key"])
	if err := locks.lock(key); errors.Is(err, errTaken) {
		return errors.Join(ch.Publish("", k.delayQueue(), false, false, jobMessage(key, result.index, work)), d.Ack(false))
	} else if err != nil {
		return err
	}
	result.starts = time.Now()
	time.Sleep(work)
	result.ends = time.Now()
	result.err = errors.Join(d.Ack(false), locks.unlock(key))
	k.results <- result
	return nil
}

func jobMessage(key string, index int, work time.Duration) amqp091.Publishing {
	return amqp091.Publishing{Headers: amqp091.Table{"key": key}, Body: fmt.Appendf(nil, "%d %d", index, work)}
}

// run publishes each job at its time, and returns the jobs as they have run. Each must run once, and alone on its key. Any
// goroutine may call run.
func (k *workerPool) run(b *testing.B, plan schedule) schedule {
	jobs, start := slices.Clone(plan), time.Now()
	for i, j := range jobs {
		time.Sleep(j.arrives - time.Since(start))
		assert.NoError(b, k.producer.Publish(k.exchange, j.key, false, false, jobMessage(j.key, i, j.work)))
	}
	for done := range jobs {
		select {
		case r := <-k.results:
			j := &jobs[r.index]
			assert.NoError(b, r.err, k.name)
			assert.Zero(b, j.ends, "%s: a job of %s has run twice", k.name, j.key)
			j.starts, j.ends = r.starts.Sub(start), r.ends.Sub(start)
		case <-time.After(longestJobGap):
			b.Errorf("%s: only %d of %d jobs have ended", k.name, done, len(jobs))
			return jobs
		}
	}
	assert.Empty(b, jobs.overlaps(), "%s: the keys whose jobs have overlapped", k.name)
	return jobs
}
