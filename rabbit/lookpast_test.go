package rabbit

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/dispatch"
)

// backlog queues n jobs of the key y, and then a job for each other key.
func (s *setup) backlog(n int, others ...string) {
	s.t.Helper()
	s.jobs(append(slices.Repeat([]string{"y"}, n), others...)...)
	s.queueHas(n+len(others), some)
}

// remaining consumes the test's queue directly, and returns the numbers and delivery counts of its jobs.
func (s *setup) remaining(jobs int) (numbers []int, counts []int64) {
	s.t.Helper()
	s.queueHas(jobs, some)
	msgs := consumes(s.t, s.direct, s.queue)
	soon(s.t, "the queue's jobs", func() {
		for range jobs {
			d := <-msgs
			n, _ := strconv.Atoi(string(d.Body))
			count, _ := d.Headers["x-delivery-count"].(int64)
			numbers, counts = append(numbers, n), append(counts, count)
		}
	})
	return numbers, counts
}

func TestOtherKeysOvertakeALongBacklog(t *testing.T) {
	t.Parallel()
	const n = policy.DefaultLookPast
	for _, holder := range []string{"own", "other"} {
		eachPrefetchOf(t, holder+" ", func(t *testing.T, s *setup, l *testPool, shared bool) {
			l.occupy("y", holder == "other")
			s.backlog(n, "x", "z", "x", "z")
			_, msgs := s.consumer(3, shared)
			var first amqp091.Delivery
			if holder == "own" {
				first = gets(t, msgs, "0")
			}

			for i := range 4 {
				must(t, gets(t, msgs, strconv.Itoa(n+i)).Ack(false))
			}
			s.jobs("x")
			must(t, gets(t, msgs, "0").Ack(false))
			assert.Empty(t, s.server.Stalls())

			if l.occupy("y", false); holder == "other" {
				first = gets(t, msgs, "0")
			}
			must(t, first.Ack(false))
			for i := 1; i < 50; i++ {
				d := gets(t, msgs, strconv.Itoa(i))
				require.False(t, d.Redelivered, "job %d", i)
				must(t, d.Ack(false))
			}
		})
	}
}

func TestLookPastStopsAtItsLimit(t *testing.T) {
	t.Parallel()
	// The worker has one job. The first held job, and two more within the prefetch, aren't counted.
	for limit, held := range map[int]int{0: 2, 100: 103} {
		eachPrefetchOf(t, strconv.Itoa(limit)+" ", func(t *testing.T, s *setup, _ *testPool, shared bool) {
			s.latest(", look_past: " + strconv.Itoa(limit))
			s.backlog(200, "x")
			_, msgs := s.consumer(3, shared)
			gets(t, msgs, "0")

			s.stallsAt(dispatch.LimitLookPast, int64(limit), held)
			s.queueHas(200-held, some)
		})
	}
}

// A worker that keeps crashing must not bring a whole backlog to its queue's delivery limit.
func TestCrashesCountAgainstABacklogOnlyTwice(t *testing.T) {
	t.Parallel()
	const n, prefetch, crashes = 100, 2, 5
	for _, rule := range []string{"", ", on_conflict: requeue"} {
		s, l := newJobSetup(t, rule, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(8)})
		l.occupy("y", true)
		s.backlog(n)

		for crash := range crashes {
			conn, ch := s.worker()
			must(t, ch.Qos(prefetch, 0, false))
			consumes(t, ch, s.queue)
			switch {
			case crash < 2:
				s.queueHas(0, some)
			case rule == "":
				s.stallsAt(dispatch.LimitDeliveryCount, 2, prefetch)
			default:
				s.stallsAt(dispatch.LimitDeliveryCount, 2, prefetch+policy.DefaultLookAhead)
			}
			// Only a connection without exclusive queues can stay open for deferred requeues.
			_, err := ch.QueueDeclare("", false, false, true, false, nil)
			must(t, err)
			must(t, conn.Close())
			s.queueHas(n, some)
			if crash == 2 && rule != "" {
				break
			}
		}

		_, counts := s.remaining(n)
		assert.LessOrEqual(t, slices.Max(counts), int64(3), rule)
	}
}

func TestBacklogIsRequeuedInOrderWhenItsConsumerIsCancelled(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"classic", "quorum"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			arguments := amqp091.Table{"x-queue-type": kind}
			if kind == "quorum" {
				arguments["x-delivery-limit"] = int32(20)
			}
			s, l := newJobSetup(t, "", arguments)
			conn, ch := s.worker()
			n := policy.DefaultLookPast
			if version := conn.Properties["version"].(string); kind == "quorum" && version < "4.2" {
				n = 500 // each frame can requeue only 32 jobs in order
			}
			l.occupy("y", true)
			s.backlog(n)
			must(t, ch.Qos(16, 0, false))
			msgs := consumes(t, ch, s.queue)
			s.queueHas(0, some)
			s.jobs("x")
			gets(t, msgs, "0") // x follows the backlog, so the sidecar now holds all of it

			must(t, ch.Cancel("c", false))

			numbers, _ := s.remaining(n)
			assert.True(t, slices.IsSorted(numbers), "%v", numbers)
		})
	}
}

func TestPollOvertakesTheWorkersOwnKey(t *testing.T) {
	t.Parallel()
	const n = 100
	for _, kind := range []string{"classic", "quorum"} {
		for rule, finds := range map[string]bool{"": true, ", look_past: 0": false, ", look_past: 50": false} {
			t.Run(kind+rule, func(t *testing.T) {
				t.Parallel()
				s, _ := newJobSetup(t, rule, amqp091.Table{"x-queue-type": kind})
				s.backlog(n, "x")
				_, ch := s.worker()
				first := s.polls(ch)

				if finds {
					require.Equal(t, strconv.Itoa(n), string(s.polls(ch).Body))
				}
				began := time.Now()
				_, ok, err := ch.Get(s.queue, false)
				must(t, err)
				require.False(t, ok)
				require.Less(t, time.Since(began), patience/2, "the poll waits for the worker's own job")

				must(t, first.Ack(false))
				require.Equal(t, "1", string(s.polls(ch).Body))
			})
		}
	}
}

func TestLongBacklogIsRepublishedWithAJobNearTheLimit(t *testing.T) {
	t.Parallel()
	const jobs = 200
	n := newNearLimit(t, amqp091.Table{"x-delivery-limit": nearLimitCount + 1})
	n.jobs("y")
	n.age(1)
	oldest := n.polls(n.direct)
	n.backlog(jobs)
	ch, _ := n.consumer(2, false)
	holds := func(want int) {
		leasetest.Eventually(t, "the jobs wait", func() bool { return len(n.pool.jobs.Status()) == want })
	}
	holds(jobs)
	must(t, oldest.Reject(true))
	holds(jobs + 1)

	must(t, ch.Cancel("c", false))

	assert.True(t, slices.IsSorted(bodiesOf(n.drain(jobs + 1))[:jobs]))
	assert.EqualValues(t, jobs+1, n.moved.Load())
}
