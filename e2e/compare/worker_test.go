package compare

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// retryPause separates a worker's attempts to connect, and to store a note.
	retryPause = 250 * time.Millisecond
	// errorsBeforeBackoff is how often a job fails in an outage of CouchDB before its worker waits for the end of the outage.
	// A worker that went on would fail as often as the machine is fast.
	errorsBeforeBackoff = 2
)

var errJobFails = errors.New("the job fails by itself")

// consumer is one consuming channel of a worker.
type consumer struct {
	*side
	name       string
	couchHost  string
	connection *connection
	// results is nil if the worker publishes on the job's channel.
	results *publisher
	// cancel sends basic.cancel on the present channel.
	cancel func()
}

// startWorker starts the worker of a replica. The worker stops when ctx ends.
func (s *side) startWorker(ctx context.Context, workers *sync.WaitGroup, replica int, couchHost, amqpURL string) {
	connect := func() *connection {
		c := &connection{url: amqpURL}
		s.clients = append(s.clients, c)
		return c
	}
	shared := &publisher{connection: connect(), confirms: s.confirms}
	for i := range s.connections {
		conn := connect()
		results := map[route]*publisher{otherChannel: {connection: conn, confirms: s.confirms}, otherConnection: shared}[s.publishesOn]
		for k := range s.channels {
			c := &consumer{s, fmt.Sprintf("replica %d, consumer %d", replica, i*s.channels+k), couchHost, conn, results, nil}
			workers.Go(func() { c.work(ctx) })
		}
	}
}

// work consumes until ctx ends. It opens a new channel when the old one has closed and all its runs have ended.
func (c *consumer) work(ctx context.Context) {
	for {
		err := c.consume(ctx)
		if !retry.Sleep(ctx, retryPause) {
			return
		}
		c.journal.logf("%s has no channel: %v", c.name, err)
	}
}

// consume runs the jobs of one channel.
func (c *consumer) consume(ctx context.Context) error {
	ch, err := c.connection.channel(c.confirms && c.results == nil)
	if err != nil {
		return err
	}
	defer ch.Close()
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	if err := ch.Qos(c.prefetch, 0, false); err != nil {
		return err
	}
	consuming, cancel := context.WithCancel(ctx)
	defer cancel()
	c.cancel = cancel
	deliveries, err := ch.ConsumeWithContext(consuming, c.jobQueue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	c.subscribed.Add(1)
	defer c.subscribed.Add(-1)
	results := c.results
	if results == nil {
		results = &publisher{ch: ch}
	}
	var threads sync.WaitGroup
	for range c.threads {
		threads.Go(func() {
			for d := range deliveries {
				if !ch.IsClosed() && ctx.Err() == nil {
					c.run(ctx, d, results)
				}
			}
		})
	}
	threads.Wait()
	select {
	case reason := <-closed:
		return fmt.Errorf("the channel has closed: %v", reason) //nolint:errorlint // the reason can be a nil pointer
	default:
		return errors.New("the consumer is cancelled")
	}
}

// attempt is one run of a job.
type attempt struct {
	*consumer
	job      *job
	delivery amqp091.Delivery
	out      *publisher
	// number counts all runs of the job from 1 on. attempt counts the worker's own repetitions from 0 on.
	number, attempt int
}

// run does one run of a job, and acknowledges or rejects the job.
func (c *consumer) run(ctx context.Context, d amqp091.Delivery, out *publisher) {
	number, err := strconv.Atoi(string(d.Body))
	if err != nil {
		c.t.Errorf("a job has the body %q", d.Body)
		return
	}
	j := c.jobs[number]
	r := &attempt{consumer: c, job: j, delivery: d, out: out, number: c.journal.start(j)}
	defer c.journal.update(j, func(p *progress) { p.running-- })
	if r.number == 1 {
		c.journal.update(j, func(p *progress) { p.redelivered, p.stopWorker = d.Redelivered, c.cancel })
	}
	if attempt, ok := d.Headers["attempt"].(int32); ok {
		r.attempt = int(attempt)
	} else if c.afterError == requeues {
		r.attempt = r.number - 1
	}
	r.logf("starts at %s, attempt %d", c.name, r.attempt)
	c.journal.recordSideEffect(j)
	retry.Sleep(ctx, j.takes)
	r.reach(ctx, beforeWrite)
	if j.struck && j.wave.fault == crash {
		r.logf("crashes")
		c.connection.close()
		return
	}
	if err := r.store(ctx); err != nil {
		r.logf("fails: %v", err)
		r.logf("has handled the error: %v", r.handle(ctx))
		return
	}
	c.journal.recordSideEffect(j)
	r.reach(ctx, beforeAck)
	c.journal.succeed()
	r.logf("succeeds, and acknowledges: %v", d.Ack(false))
}

func (r *attempt) logf(format string, args ...any) {
	r.journal.logf("%v, run %d %s", r.job, r.number, fmt.Sprintf(format, args...))
}

// reach has the first run of a struck job wait for its fault.
func (r *attempt) reach(ctx context.Context, now moment) {
	if r.job.struck && r.number == 1 && r.job.wave.at == now {
		r.journal.update(r.job, func(p *progress) { p.waiting = true })
		wait(ctx, r.signals[r.job.wave].begun)
		if r.job.wave.fault == deploy {
			// The run goes on while the next consumer gets jobs.
			wait(ctx, r.signals[r.job.wave].over)
		}
	}
}

func wait(ctx context.Context, signal <-chan struct{}) {
	select {
	case <-signal:
	case <-ctx.Done():
	}
}

// store writes the result of the run.
func (r *attempt) store(ctx context.Context) error {
	switch {
	case r.attempt < r.job.failures:
		return errJobFails
	case r.job.wave.output == document:
		return save(r.w, r.couchHost, r.job, r.lease(), func(doc *record) { doc.Results, doc.Note = append(doc.Results, r.number), "" })
	default:
		return r.publish(ctx, r.w.Queue, amqp091.Publishing{
			Headers: amqp091.Table{"target": r.job.target}, Body: fmt.Appendf(nil, resultFormat, r.job.number, r.number),
		})
	}
}

// lease returns the lease that the run names in its writes; empty for none.
func (r *attempt) lease() string {
	if id, ok := r.delivery.Headers["x-fencerider-job-lease"].(string); ok && r.namesLease {
		return id
	}
	return ""
}

func (r *attempt) publish(ctx context.Context, queue string, m amqp091.Publishing) error {
	if lease := r.lease(); lease != "" {
		m.Headers["x-fencerider-lease"] = lease
	}
	return r.out.publish(ctx, queue, m)
}

// handle is the worker's handling of an error.
func (r *attempt) handle(ctx context.Context) error {
	p := r.journal.update(r.job, func(p *progress) { p.errors++ })
	if r.job.wave.fault == couchDown && p.errors >= errorsBeforeBackoff {
		wait(ctx, r.signals[r.job.wave].over)
	}
	switch {
	case r.afterError == rejects, r.afterError.repeats() && r.attempt+1 >= attempts:
		return r.delivery.Reject(false)
	case r.afterError == requeues:
		return r.delivery.Nack(false, true)
	case r.afterError == retries:
		again := r.job.message()
		again.Headers["attempt"] = int32(r.attempt + 1)
		if err := r.publish(ctx, r.delayQueue, again); err != nil {
			return errors.Join(err, r.delivery.Nack(false, true))
		}
		return r.delivery.Ack(false)
	case r.afterError == storesNote:
		r.storeNote(ctx)
	}
	r.journal.update(r.job, func(p *progress) { p.dropped = true })
	return r.delivery.Ack(false)
}

// storeNote marks the job's document as failed. It tries until the note is stored or forbidden.
func (r *attempt) storeNote(ctx context.Context) {
	for {
		err := save(r.w, r.couchHost, r.job, r.lease(), func(doc *record) { doc.Results, doc.Note = nil, "failed" })
		status, _ := errors.AsType[statusError](err)
		if err == nil || status.Code == http.StatusForbidden || !retry.Sleep(ctx, retryPause) {
			r.logf("stores a note: %v", err)
			return
		}
	}
}

// message returns the message of a job. Its body is the job's number.
func (j *job) message() amqp091.Publishing {
	return amqp091.Publishing{
		Headers: amqp091.Table{"target": j.target}, Body: []byte(strconv.Itoa(j.number)), Priority: j.priority, DeliveryMode: amqp091.Persistent,
	}
}
