package compare

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Each pauseEvery-th seed has a pause, too.
const pauseEvery = 3

// pause describes a worker whose jobs each publish without a confirm, on a connection of their own, and acknowledge. The
// first runs do so while the sidecar stands still.
type pause struct {
	lasts, ttl time.Duration
	jobs       int
	fenced     bool
	consumer   harness.StallBehavior
}

// generatePause goes through all lengths from 8 to 20 s, with fenced and unfenced messages.
func generatePause(seed uint64) pause {
	r, n := rand.New(rand.NewPCG(seed, 5)), seed/pauseEvery
	return pause{
		lasts: time.Duration(8+n*8%13) * time.Second, ttl: oneOf(r, 30*time.Second, 5*time.Minute),
		jobs: 1 + r.IntN(4), fenced: n%2 == 0, consumer: []harness.StallBehavior{harness.ClosedInStall, harness.KeptAliveInStall, harness.KeptAliveInStall}[n%3],
	}
}

func TestNoMessageIsLostToAPauseOfTheSidecar(t *testing.T) {
	t.Parallel()
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	harness.Binary(t, *build)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if seed%pauseEvery == 0 {
			t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { comparePause(t, seed) })
		}
	}
}

func comparePause(t *testing.T, seed uint64) {
	t.Parallel()
	p := generatePause(seed)
	t.Logf("make compare SEED=%d SEEDS=1: a pause of %v, a TTL of %v, %d jobs, fenced: %t; the consumer is %s", seed, p.lasts, p.ttl, p.jobs, p.fenced, p.consumer)
	w := harness.NewWorld(t)
	w.WithJobsAndMessages(p.fenced)
	direct := p.run(w, w.AMQP.Host, func(work func()) { work() })

	w = harness.NewWorld(t)
	w.WithJobsAndMessages(p.fenced)
	w.Build = *build
	s := w.Start(*build, w.HeartbeatRelay().Setting, "FENCERIDER_TTL_DEFAULT="+p.ttl.String(), "FENCERIDER_ARRIVAL_BOUND=5s")
	s.WaitReady()
	fenced := p.run(w, s.AMQP, func(work func()) {
		resume := s.Stall()
		work()
		retry.Sleep(t.Context(), p.lasts)
		resume()
	})

	for key, runs := range fenced {
		assert.LessOrEqual(t, runs, direct[key]+1, "the runs of %s", key)
	}
}

// run works until the message of each job has arrived, and returns the runs by target.
func (p pause) run(w *harness.World, host string, duringPause func(work func())) map[string]int {
	consume := func(fate harness.StallBehavior) <-chan amqp091.Delivery {
		jobs, err := w.ChannelWith(fate, host).Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
		require.NoError(w.T, err)
		return jobs
	}
	runs := map[string]int{}
	run := func(job amqp091.Delivery, publisher *amqp091.Channel) {
		key := fmt.Sprint(job.Headers["target"])
		runs[key]++
		result := amqp091.Publishing{Headers: amqp091.Table{"target": key}, Body: []byte(key)}
		require.NoError(w.T, publisher.Publish("", w.Queue, false, false, result))
		require.NoError(w.T, job.Ack(false))
	}
	w.QueueJobs([]string{"a", "b", "c", "d"}[:p.jobs]...)
	jobs, inHand := consume(p.consumer), map[*amqp091.Channel]amqp091.Delivery{}
	for range p.jobs {
		inHand[w.ChannelWith(harness.ClosedInStall, host)] = harness.Receive(w.T, "a job comes", jobs)
	}

	duringPause(func() {
		for publisher, job := range inHand {
			run(job, publisher)
		}
	})

	arrived := map[string]bool{}
	leasetest.EventuallyIn(w.T, patience, "each job's message arrives through "+host, func() bool {
		select {
		case job, connected := <-jobs:
			if connected {
				run(job, w.ChannelWith(harness.KeptAliveInStall, host))
			} else {
				jobs = consume(harness.KeptAliveInStall)
			}
		default:
		}
		for _, m := range w.DrainQueue() {
			arrived[string(m.Body)] = true
		}
		return len(arrived) == p.jobs
	})
	return runs
}
