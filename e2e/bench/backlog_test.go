package bench

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// otherJobs is how many jobs of other keys wait behind the backlog.
	otherJobs = 20
	// backlogJobTime is how long each job of the backlog takes.
	backlogJobTime = 300 * time.Millisecond
	// backlogPatience is how long a round waits for the other jobs. A contender that needs longer
	// is reported with this time.
	backlogPatience = 10 * time.Second
	// backlogMessageSize is the size of a message's body.
	backlogMessageSize = 250
)

// BenchmarkBacklog measures the seconds from the start of two workers until 20 jobs of other keys have
// started, behind one key's backlog in a quorum queue. It also reports the sidecars' peak memory
// after one backlog, and after all rounds.
func BenchmarkBacklog(b *testing.B) {
	shape := poolShape{workers: 2, threads: 4, prefetch: 16}
	a := arena{b: b, broker: leasetest.ServiceURL(b, "FENCERIDER_TEST_AMQP_URL")}
	peers := []contender{a.blockingLock(), a.lockWithRequeue(), a.advisoryLock()}
	for _, row := range []struct {
		jobs int
		rule string
	}{{150, ""}, {1_000, ""}, {10_000, ", look_past: 20000"}} {
		b.Run(fmt.Sprint("jobs=", row.jobs), func(b *testing.B) {
			sidecars, _ := arena{b: b, broker: a.broker, rule: row.rule}.sidecars("sidecar", "plain", shape.workers)
			for _, c := range append([]contender{sidecars}, peers...) {
				b.Run(c.name, func(b *testing.B) { c.passBacklogs(b, shape, row.jobs) })
			}
		})
	}
}

// passBacklogs reports the median time of the rounds. After a round that exceeds backlogPatience, it
// skips the others.
func (c contender) passBacklogs(b *testing.B, shape poolShape, jobs int) {
	if len(c.pids) > 0 {
		c.startWorkers(b, shape) // warms the sidecars up
	}
	var took []time.Duration
	var peaks []float64
	for b.Loop() {
		if !slices.Contains(took, backlogPatience) {
			took = append(took, c.passBacklog(b, shape, jobs))
			peaks = append(peaks, peakMemory(b, c.pids))
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(took).Seconds(), "s_until_other_keys")
	if len(c.pids) > 0 {
		b.ReportMetric(peaks[0], "peak_MiB")
		b.ReportMetric(slices.Max(peaks), "peak_MiB_of_all_rounds")
	}
}

// passBacklog fills a new queue, and starts workers until they have started the other jobs.
func (c contender) passBacklog(b *testing.B, shape poolShape, jobs int) time.Duration {
	k := &workerPool{contender: c, producer: channelOf(b, c.broker), exchange: leaseclient.NewID("crew")}
	queue := k.exchange
	require.NoError(b, k.producer.ExchangeDeclare(k.exchange, "fanout", false, true, false, false, nil))
	k.declare(b, k.delayQueue(), amqp091.Table{"x-message-ttl": requeueDelay.Milliseconds(), "x-dead-letter-exchange": k.exchange})
	k.declare(b, queue, amqp091.Table{"x-queue-type": "quorum"})
	require.NoError(b, k.producer.QueueBind(queue, "", k.exchange, false, nil))
	k.fillBacklog(b, queue, jobs)

	k.results = make(chan jobResult, jobs+otherJobs+shape.workers*shape.prefetch)
	start, stops := time.Now(), make([]func(), shape.workers)
	for i := range stops {
		stops[i] = k.startWorker(b, c.entries[i%len(c.entries)], queue, shape)
	}
	took := k.awaitOtherJobs(b, jobs, start)

	var stopping sync.WaitGroup
	for _, stop := range stops {
		stopping.Go(stop)
	}
	stopping.Wait()
	for _, name := range []string{queue, k.delayQueue()} {
		_, err := k.producer.QueueDelete(name, false, false, false)
		assert.NoError(b, err)
	}
	return took
}

// fillBacklog queues jobs of one new key, and then the other jobs.
func (k *workerPool) fillBacklog(b *testing.B, queue string, jobs int) {
	for i := range jobs + otherJobs {
		m := jobMessage(queue, i, backlogJobTime)
		if i >= jobs {
			m = jobMessage(queue+strconv.Itoa(i), i, 0)
		}
		m.Body = fmt.Appendf(nil, "%-*s", backlogMessageSize, m.Body)
		require.NoError(b, k.producer.Publish(k.exchange, "", false, false, m))
	}
	leasetest.Eventually(b, "the backlog is in its queue", func() bool {
		q, err := k.producer.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(b, err)
		return q.Messages == jobs+otherJobs
	})
}

// awaitOtherJobs returns how long after start the last job behind the backlog has started.
func (k *workerPool) awaitOtherJobs(b *testing.B, jobs int, start time.Time) (took time.Duration) {
	timeout := time.After(backlogPatience - time.Since(start))
	for left := otherJobs; left > 0; {
		select {
		case r := <-k.results:
			assert.NoError(b, r.err, k.name)
			if r.index >= jobs {
				left, took = left-1, max(took, r.starts.Sub(start))
			}
		case <-timeout:
			return backlogPatience
		}
	}
	return took
}
