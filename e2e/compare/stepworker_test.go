package compare

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// pollPause separates two lives of a short-lived consumer, and is how long one waits for a delivery.
const pollPause = 200 * time.Millisecond

var errChannelClosed = errors.New("the channel has closed")

// stepWorker is the worker of a pipeline's replica. It runs one job at a time, and publishes on a connection of its own.
type stepWorker struct {
	*pipelineSide
	replica int
	url     string
	out     *publisher
	// busy is set during a job.
	busy atomic.Bool
}

func newStepWorker(x *pipelineSide, replica int, url string) *stepWorker {
	return &stepWorker{pipelineSide: x, replica: replica, url: url, out: &publisher{connection: &connection{url: url}, confirms: true}}
}

// work connects again and again until ctx ends.
func (k *stepWorker) work(ctx context.Context) {
	defer k.out.connection.close()
	for again := true; again; again = retry.Sleep(ctx, pollPause) {
		if err := k.runSession(ctx); err != nil {
			k.journal.logf("replica %d has no connection: %v", k.replica, err)
		}
	}
}

// runSession runs the jobs of one connection.
func (k *stepWorker) runSession(ctx context.Context) error {
	config := amqp091.Config{Heartbeat: time.Minute}
	if k.fetches == blocks {
		config = amqp091.Config{Heartbeat: time.Second, Dial: k.dialBlocking}
	}
	conn, err := amqp091.DialConfig(k.url, config)
	if err != nil {
		return err
	}
	defer func() { _ = conn.CloseDeadline(time.Now().Add(patience)) }()
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	if k.fetches == polls {
		return k.poll(ctx, ch)
	}
	err = ch.Qos(1, 0, false)
	for err == nil && ctx.Err() == nil {
		err = k.subscribe(ctx, ch)
	}
	return err
}

// poll runs one job, if the queue has one.
func (k *stepWorker) poll(ctx context.Context, ch *amqp091.Channel) error {
	d, ok, err := ch.Get(k.jobQueue, false)
	if !ok {
		k.asked.Add(1)
		return err
	}
	k.run(ctx, d)
	return nil
}

// subscribe runs the jobs of one consumer. A worker that cancels for each job finishes those that it has got.
func (k *stepWorker) subscribe(ctx context.Context, ch *amqp091.Channel) error {
	consuming, cancel := context.WithCancel(ctx)
	defer cancel()
	deliveries, err := ch.ConsumeWithContext(consuming, k.jobQueue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	if k.fetches == cancels {
		defer time.AfterFunc(pollPause, cancel).Stop()
		defer k.asked.Add(1)
	}
	for d := range deliveries {
		k.run(ctx, d)
	}
	if ch.IsClosed() {
		return errChannelClosed
	}
	return nil
}

// run does a job unless an earlier run has begun it, and acknowledges it.
func (k *stepWorker) run(ctx context.Context, d amqp091.Delivery) {
	k.busy.Store(true)
	defer k.busy.Store(false)
	defer func() { k.journal.logf("replica %d acknowledges job %s: %v", k.replica, d.AppId, d.Ack(false)) }()
	number, err := strconv.Atoi(d.AppId)
	if err != nil || k.begun[number].Swap(true) {
		k.journal.logf("replica %d skips job %s", k.replica, d.AppId)
		return
	}
	stop := func(here bool) {
		if number == 0 && here {
			close(k.stopped)
			wait(ctx, k.resumed)
		}
	}
	stop(!k.revoked)
	k.publish(ctx, k.w.Queue, amqp091.Publishing{AppId: "result of job " + d.AppId, Body: append([]byte(" "), d.Body...)})
	stop(k.revoked)
	k.publish(ctx, k.nextQueue, k.nextOf(d))
}

func (k *stepWorker) publish(ctx context.Context, queue string, m amqp091.Publishing) {
	k.journal.logf("replica %d sends the %s: %v", k.replica, m.AppId, k.out.publish(ctx, queue, m))
}

// nextOf returns the job of the next step, which has the body of its sender.
func (k *stepWorker) nextOf(d amqp091.Delivery) amqp091.Publishing {
	m := amqp091.Publishing{AppId: "next step of job " + d.AppId, Body: d.Body}
	switch k.next {
	case childTask:
		m.Headers = amqp091.Table{"task": "bill", "id": m.AppId, "parent_id": d.AppId}
	case otherID:
		m.MessageId = m.AppId
	case otherType:
		m.Type = "bill"
	case bodyAlone:
	}
	return m
}

func (k *stepWorker) dialBlocking(network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: patience}).DialContext(k.t.Context(), network, address)
	return blockingConn{conn, &k.busy}, err
}

// blockingConn is the socket of a client with one thread, such as pika's: during a job it neither sends nor misses heartbeats.
type blockingConn struct {
	net.Conn
	busy *atomic.Bool
}

func (c blockingConn) Write(p []byte) (int, error) {
	if c.busy.Load() && string(p) == heartbeatFrame {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (blockingConn) SetReadDeadline(time.Time) error { return nil }
