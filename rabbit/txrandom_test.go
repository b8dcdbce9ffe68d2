package rabbit

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// txJobs is the number of jobs in one random run. Each job has a key of its own.
const txJobs = 8

// txRef returns the lease of the job with an index.
func txRef(i int) leaseclient.Ref { return fencetest.Ref("key"+strconv.Itoa(i), uint64(10+i)) }

// txWorker plays random transactions on a channel with jobs, and predicts what the queues hold.
type txWorker struct {
	*setup
	random *rand.Rand
	ch     *amqp091.Channel
	msgs   <-chan amqp091.Delivery
	// pool is nil for a worker that talks to the broker directly.
	pool *testPool
	// results is the queue of the publishes, and dead that of the rejected jobs.
	results, dead string

	// hand has the jobs without a committed acknowledgement, by their delivery tags.
	hand map[uint64]amqp091.Delivery
	// open has the effect of the open transaction on each job, and published its messages.
	open      map[uint64]txResult
	published []string
	// stale has the tags of the jobs that have lost their leases. Any answer requeues such a job.
	stale map[uint64]bool
	// rejected has the jobs whose rejection is committed.
	rejected []string
	// names counts the consumers and the messages, which are named by that count.
	names    int
	consumer string
}

type txResult int

const (
	txAck txResult = iota
	txReject
	txRequeue
)

// Each seed also runs without the sidecar, which shows that the predictions are RabbitMQ's behavior.
// Only the runs with the sidecar lose leases.
func TestRandomTransactionsOfJobsEndAsWithoutTheSidecar(t *testing.T) {
	t.Parallel()
	for seed := range uint64(6) {
		for _, path := range []string{"direct", "sidecar"} {
			t.Run(fmt.Sprint(path, "/", seed), func(t *testing.T) {
				t.Parallel()
				w := newTxWorker(t, seed, path == "sidecar")
				for n := 0; n < 20 && len(w.hand) > 0; n++ {
					w.transaction()
				}
				w.closeWithoutCommit()
			})
		}
	}
}

func newTxWorker(t *testing.T, seed uint64, viaSidecar bool) *txWorker {
	s, pool := newFencedResultSetup(t)
	w := &txWorker{
		setup: s, random: rand.New(rand.NewPCG(seed, 0)), results: s.resultQueue(), dead: s.queueWith(nil),
		hand: map[uint64]amqp091.Delivery{}, open: map[uint64]txResult{}, stale: map[uint64]bool{},
	}
	_, err := s.direct.QueueDelete(s.queue, false, false, false)
	must(t, err)
	arguments := amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": w.dead}
	_, err = s.direct.QueueDeclare(s.queue, true, false, false, false, arguments)
	must(t, err)
	var keys []string
	for i := range txJobs {
		keys = append(keys, txRef(i).Identity.TargetID)
		pool.leases.Refs = append(pool.leases.Refs, txRef(i))
	}
	s.gate.Refuse = func(ref leaseclient.Ref, _ []leaseclient.Commit) error {
		pool.mu.Lock()
		defer pool.mu.Unlock()
		if pool.out[ref.Identity.TargetID] == 0 {
			return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
		}
		return nil
	}

	if viaSidecar {
		// The sidecar holds this job. It requeues it, and commits that, at each restart of the consumer.
		pool.occupy("y", true)
		keys = append(keys, "y")
		w.pool = pool
		_, w.ch = s.worker()
	} else {
		conn, err := amqp091.Dial(brokerURL(t).String())
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		w.ch, err = conn.Channel()
		must(t, err)
	}
	s.jobs(keys...)
	must(t, w.ch.Qos(2*txJobs, 0, false))
	selectsFirst := w.random.IntN(2) == 0
	if selectsFirst {
		must(t, w.ch.Tx())
	}
	w.consume()
	w.receive(txJobs)
	if !selectsFirst {
		must(t, w.ch.Tx())
	}
	return w
}

func (w *txWorker) name() string {
	w.names++
	return strconv.Itoa(w.names)
}

func (w *txWorker) consume() {
	var err error
	w.consumer = w.name()
	w.msgs, err = w.ch.Consume(w.queue, w.consumer, false, false, false, false, nil)
	must(w.t, err)
}

func (w *txWorker) receive(n int) {
	for range n {
		select {
		case d, ok := <-w.msgs:
			require.True(w.t, ok, "the channel is closed")
			w.hand[d.DeliveryTag] = d
		case <-time.After(patience):
			w.t.Fatal("a job is not delivered")
		}
	}
}

// unanswered returns the tags of the jobs that the open transaction does not cover, in their order.
func (w *txWorker) unanswered() []uint64 {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.hand)), func(tag uint64) bool {
		_, isOpen := w.open[tag]
		return isOpen
	})
}

// transaction plays one transaction. If it publishes, it removes at most the job under whose lease
// it does so, because the sidecar refuses a transaction that needs two leases.
func (w *txWorker) transaction() {
	tags := w.unanswered()
	own, publishes := tags[w.random.IntN(len(tags))], w.random.IntN(2) == 0 && len(w.stale) == 0
	for range w.random.IntN(6) {
		switch step := w.random.IntN(10); {
		case step == 0:
			must(w.t, w.ch.Cancel(w.consumer, false))
			w.consume()
		case step == 1:
			must(w.t, w.ch.Tx())
		case step == 2 && !publishes && w.pool != nil && !w.stale[own]:
			w.loseLease(own)
		case step < 6 && publishes:
			w.publish(own)
		default:
			w.answer(func(tag uint64) bool { return !publishes || tag == own })
		}
	}
	require.Empty(w.t, w.drain(w.results), "published before the commit")
	if w.random.IntN(3) > 0 {
		w.commit()
		return
	}

	must(w.t, w.ch.TxRollback())
	w.published = nil
	clear(w.open)
	if w.pool != nil {
		require.GreaterOrEqual(w.t, w.pool.inUse(), len(w.hand)-len(w.stale), "a rollback has released a lease")
	}
	if w.random.IntN(4) == 0 {
		must(w.t, w.ch.Recover(true)) //nolint:staticcheck // workers still use it
		n := len(w.hand)
		clear(w.hand)
		clear(w.stale)
		w.receive(n)
	}
}

// loseLease takes the lease from a job, and waits until the broker has redelivered that job to the
// sidecar. The worker gets it again after it has committed its answer to the stale attempt.
func (w *txWorker) loseLease(tag uint64) {
	i, err := strconv.Atoi(string(w.hand[tag].Body))
	must(w.t, err)
	ref := txRef(i)
	w.pool.lose(w.server, ref)
	w.stale[tag] = true
	leasetest.Eventually(w.t, "the job is redelivered to the sidecar", func() bool {
		return len(slices.DeleteFunc(w.pool.jobs.Status(), func(j jobs.Status) bool { return j.Identity != ref.Identity })) == 2
	})
}

func (w *txWorker) publish(tag uint64) {
	exchange := []string{"", "amq.direct"}[w.random.IntN(2)] // the second one is fenced
	body := w.name()
	message := amqp091.Publishing{Body: []byte(body), Headers: amqp091.Table{"target": w.hand[tag].Headers["target"]}}
	must(w.t, w.ch.Publish(exchange, w.results, false, false, message))
	w.published = append(w.published, body)
}

// answer acknowledges, rejects or requeues some jobs.
func (w *txWorker) answer(mayRemove func(tag uint64) bool) {
	tags := w.unanswered()
	if len(tags) == 0 {
		return
	}
	i, multiple := w.random.IntN(len(tags)), w.random.IntN(4) == 0
	tag, covered := tags[i], tags[i:i+1]
	if multiple {
		if covered = tags[:i+1]; i == len(tags)-1 {
			tag = 0
		}
	}
	effect := txResult(w.random.IntN(3))
	if slices.ContainsFunc(covered, func(tag uint64) bool { return !mayRemove(tag) }) {
		effect = txRequeue
	}
	switch {
	case effect == txAck:
		must(w.t, w.ch.Ack(tag, multiple))
	case multiple || w.random.IntN(2) == 0:
		must(w.t, w.ch.Nack(tag, multiple, effect == txRequeue))
	default:
		must(w.t, w.ch.Reject(tag, effect == txRequeue))
	}
	for _, tag := range covered {
		w.open[tag] = effect
	}
}

func (w *txWorker) commit() {
	must(w.t, w.ch.TxCommit())
	require.Equal(w.t, w.published, w.drain(w.results))
	requeued := 0
	for tag, effect := range w.open {
		if effect == txRequeue || w.stale[tag] {
			requeued++
		} else if effect == txReject {
			w.rejected = append(w.rejected, string(w.hand[tag].Body))
		}
		delete(w.stale, tag)
		delete(w.hand, tag)
	}
	w.published = nil
	clear(w.open)
	w.receive(requeued)
}

// closeWithoutCommit leaves an open transaction behind, and checks all queues.
func (w *txWorker) closeWithoutCommit() {
	if tags := w.unanswered(); len(tags) > 0 && len(w.stale) == 0 {
		w.publish(tags[0])
		must(w.t, w.ch.Ack(tags[0], false))
	}
	var left []string
	for _, d := range w.hand {
		left = append(left, string(d.Body))
	}
	if w.pool != nil {
		left = append(left, strconv.Itoa(txJobs))
	}
	must(w.t, w.ch.Close())

	for queue, want := range map[string][]string{w.queue: left, w.dead: w.rejected, w.results: nil} {
		var got []string
		leasetest.Eventually(w.t, "the queue has its messages", func() bool {
			got = append(got, w.drain(queue)...)
			return len(got) >= len(want)
		})
		require.ElementsMatch(w.t, want, got)
	}
	w.requireCommitsEnded()
}
