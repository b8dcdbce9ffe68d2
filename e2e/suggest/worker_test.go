package suggest

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// flushAfter is the time limit of a batch, and pollEvery the pause after an empty queue.
	flushAfter = 100 * time.Millisecond
	pollEvery  = 20 * time.Millisecond
	// parallel is the number of threads or consumers of a worker that has several.
	parallel = 3
)

// worker is one replica of a service. It knows nothing of leases, and gives a job up after any error.
type worker struct {
	*site
	ctx   context.Context
	couch string
	conn  *amqp091.Connection
	// out is the channel for publishes, with confirms.
	out   *amqp091.Channel
	tasks sync.WaitGroup
	// busy is read-locked by each job that runs.
	busy sync.RWMutex
	// inbox is the queue for replies. replies has a channel for each call, by its correlation id.
	inbox   string
	replies sync.Map
}

// connect returns a worker that takes no jobs, behind a sidecar unless that is nil. stop lets its running jobs end first.
func (s *site) connect(sidecar *harness.Sidecar) (k *worker, stop func()) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	k, broker := &worker{site: s, ctx: ctx, couch: s.w.Couch.Host}, s.w.AMQP.Host
	if sidecar != nil {
		k.couch, broker = sidecar.Couch, sidecar.AMQP
	}
	var err error
	k.conn, err = amqp091.Dial(harness.WithHost(s.w.AMQP, broker))
	require.NoError(s.t, err)
	stop = sync.OnceFunc(func() {
		k.busy.Lock()
		cancel()
		k.busy.Unlock()
		_ = k.conn.Close()
		k.tasks.Wait()
	})
	s.t.Cleanup(stop)
	return k, stop
}

// startWorker starts a replica of a service, behind a sidecar unless that is nil. It returns the function that stops the worker.
func (s *site) startWorker(service string, replica int, sidecar *harness.Sidecar, queues []string) (stop func()) {
	s.t.Helper()
	k, stop := s.connect(sidecar)
	k.out = k.channel(0)
	require.NoError(s.t, k.out.Confirm(false))
	if service == prices || s.call == secondQueue {
		k.handle(k.consume(k.channel(1), s.named(prices), false), k.serveCall)
	}
	if service == prices {
		return stop
	}
	s.front = k
	if s.neighbour == privateQueue {
		k.listen()
	}
	if s.call != noCall {
		k.receiveReplies(replica)
	}
	for _, queue := range queues {
		k.takeJobs(s.named(queue))
	}
	return stop
}

func (k *worker) channel(prefetch int) *amqp091.Channel {
	ch, err := k.conn.Channel()
	require.NoError(k.t, err)
	if prefetch > 0 {
		require.NoError(k.t, ch.Qos(prefetch, 0, false))
	}
	return ch
}

func (k *worker) consume(ch *amqp091.Channel, queue string, autoAck bool) <-chan amqp091.Delivery {
	deliveries, err := ch.Consume(queue, "", autoAck, false, false, false, nil)
	require.NoError(k.t, err)
	return deliveries
}

// handle starts a thread that takes one delivery after the other.
func (k *worker) handle(deliveries <-chan amqp091.Delivery, do func(amqp091.Delivery)) {
	k.tasks.Go(func() {
		for d := range deliveries {
			do(d)
		}
	})
}

// takeJobs consumes a queue in the application's way.
func (k *worker) takeJobs(queue string) {
	one := func(d amqp091.Delivery) { k.work(d) }
	switch k.consuming {
	case oneByOne, earlyAck:
		k.handle(k.consume(k.channel(1), queue, false), one)
	case prefetching:
		k.handle(k.consume(k.channel(10), queue, false), one)
	case noPrefetch:
		k.handle(k.consume(k.channel(0), queue, false), one)
	case threads:
		deliveries := k.consume(k.channel(parallel), queue, false)
		for range parallel {
			k.handle(deliveries, one)
		}
	case consumers:
		for range parallel {
			k.handle(k.consume(k.channel(1), queue, false), one)
		}
	case polling:
		ch := k.channel(0)
		k.tasks.Go(func() { k.poll(ch, queue) })
	case bulkBatches, plainBatches:
		deliveries := k.consume(k.channel(batchSize), queue, false)
		k.tasks.Go(func() { k.collect(deliveries) })
	}
}

func (k *worker) poll(ch *amqp091.Channel, queue string) {
	for {
		d, ok, err := ch.Get(queue, false)
		if ok {
			k.work(d)
		} else if err != nil || !retry.Sleep(k.ctx, pollEvery) {
			return
		}
	}
}

// collect does the jobs in batches.
func (k *worker) collect(deliveries <-chan amqp091.Delivery) {
	var batch []amqp091.Delivery
	var due <-chan time.Time
	for {
		select {
		case d, ok := <-deliveries:
			if !ok {
				return
			}
			if batch = append(batch, d); len(batch) == 1 && (k.flushes || k.jobOf(d).Number >= interrupted.Number) {
				due = time.After(flushAfter)
			}
			if len(batch) < batchSize {
				continue
			}
		case <-due:
		}
		k.work(batch...)
		batch, due = nil, nil
	}
}

func (k *worker) jobOf(d amqp091.Delivery) (j job) {
	assert.NoError(k.t, json.Unmarshal([]byte(d.AppId), &j))
	return j
}

// receiveReplies hands each reply to the job that waits for it.
func (k *worker) receiveReplies(replica int) {
	ch := k.channel(0)
	k.inbox = k.named("replies-" + string(rune('a'+replica)))
	if !k.namedReplies {
		q, err := ch.QueueDeclare("", false, false, true, false, nil)
		require.NoError(k.t, err)
		k.inbox = q.Name
	}
	k.handle(k.consume(ch, k.inbox, !k.namedReplies), func(d amqp091.Delivery) {
		if k.namedReplies {
			_ = d.Ack(false)
		}
		if waiting, ok := k.replies.LoadAndDelete(d.CorrelationId); ok {
			close(waiting.(chan struct{}))
		}
	})
}

// callPrices asks about the target of a job, and waits for the reply.
func (k *worker) callPrices(j job, mark string) error {
	_, target := k.key(j)
	id, replied := k.uuid(mark, 0), make(chan struct{})
	k.replies.Store(id, replied)
	request := amqp091.Publishing{AppId: string(encode(j)), ReplyTo: k.inbox, CorrelationId: id, Body: encode(object{"order_id": target})}
	if err := k.publish("", k.named(prices), request); err != nil {
		return err
	}
	select {
	case <-replied:
		return nil
	case <-k.ctx.Done():
		return k.ctx.Err()
	}
}

// serveCall stores a price, and replies.
func (k *worker) serveCall(d amqp091.Delivery) {
	j := k.jobOf(d)
	text, target := k.key(j)
	database, id, fields := prices, "price:"+text, object{}
	if k.call == sameDoc {
		database = k.database(j)
		id, fields = k.document(j)
	}
	if err := k.update(database, id, fields, fmt.Sprint("price", j.Number)); err != nil {
		k.logf("the price of job %d: %v", j.Number, err)
	}
	reply := amqp091.Publishing{CorrelationId: d.CorrelationId, Body: encode(object{"order": target, "cents": encode(990)})}
	if err := k.publish("", d.ReplyTo, reply); err != nil {
		k.logf("the reply to job %d: %v", j.Number, err)
	}
	_ = d.Ack(false)
}
