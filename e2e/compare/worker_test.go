package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/retry"
)

var (
	errJobFails        = errors.New("the job fails by itself")
	errConnectionEnded = errors.New("the connection has ended")
)

// worker does one job after the other, and knows nothing of leases.
type worker struct {
	side        *side
	replica     int
	couch, amqp string
	conn        *amqp091.Connection
	results     *amqp091.Channel
}

// work consumes until ctx ends, and connects again whenever its connection has ended.
func (k *worker) work(ctx context.Context, consuming func()) {
	for ctx.Err() == nil {
		if err := k.connection(ctx, consuming); ctx.Err() == nil {
			// Beside a crash, a broker that is silent for the arrival bound ends a connection.
			k.side.goesBack(k.side.jobs...)
			k.side.note("replica %d: %v", k.replica, err)
			retry.Sleep(ctx, 100*time.Millisecond)
		}
	}
}

// connection does the jobs of one connection.
func (k *worker) connection(ctx context.Context, consuming func()) error {
	conn, err := amqp091.Dial(harness.Through(k.side.w.AMQP, k.amqp))
	if err != nil {
		return err
	}
	defer conn.Close()
	k.conn, k.results = conn, nil
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	if err := ch.Qos(k.side.prefetch, 0, false); err != nil {
		return err
	}
	jobs, err := ch.ConsumeWithContext(ctx, k.side.jobQueue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	consuming()
	for d := range jobs {
		if err := k.run(ctx, d); err != nil {
			return err
		}
	}
	return cmp.Or(ctx.Err(), errConnectionEnded)
}

// run does one run of a job, and answers it. An error ends the connection.
func (k *worker) run(ctx context.Context, d amqp091.Delivery) error {
	s := k.side
	number, err := strconv.Atoi(string(d.Body))
	if err != nil {
		return err
	}
	j := s.jobs[number]
	first := s.starts(j, k.replica)
	retry.Sleep(ctx, j.takes)
	failure := errJobFails
	if j.kind != poison && (j.kind != failing || !first) {
		failure = k.store(ctx, j)
	}
	reaction := s.afterError
	switch {
	case failure == nil:
		reaction = acknowledges
	case j.kind == poison && s.crashes:
		return failure
	case j.kind == poison && reaction == requeues && s.queue != quorum:
		reaction = rejects // only a delivery limit would end this job
	}
	s.note("job %d: %v; the worker %s", number, failure, reaction)
	if reaction == requeues {
		if errors.Is(failure, errJobFails) {
			s.goesBack(j)
		}
		return d.Reject(true)
	}
	defer s.answered(j)
	if reaction == rejects {
		return d.Reject(false)
	}
	return d.Ack(false)
}

// store writes the result of a job.
func (k *worker) store(ctx context.Context, j job) error {
	s := k.side
	if s.output == document {
		answer, err := s.w.Do("http://"+k.couch, http.MethodPut, fmt.Sprint("/", j.number), fmt.Sprintf(`{"target":%q}`, j.target))
		if err == nil && answer.Code != http.StatusCreated && answer.Code != http.StatusConflict {
			return fmt.Errorf("status %d, %s", answer.Code, answer.Header.Get("Fencerider-Code"))
		}
		return err
	}
	message := amqp091.Publishing{Headers: amqp091.Table{"target": j.target}, Body: []byte(strconv.Itoa(j.number))}
	confirm, err := k.publish(message)
	if errors.Is(err, amqp091.ErrClosed) {
		confirm, err = k.publish(message) // a refusal has closed the channel
	}
	if err != nil || confirm == nil {
		return err
	}
	if ok, _ := confirm.WaitContext(ctx); !ok {
		return errors.New("the result is not confirmed")
	}
	return nil
}

// publish sends a message on the channel for results, which it opens where necessary.
func (k *worker) publish(message amqp091.Publishing) (confirm *amqp091.DeferredConfirmation, err error) {
	if k.results == nil || k.results.IsClosed() {
		if k.results, err = k.conn.Channel(); err != nil {
			return nil, err
		}
		if k.side.output == confirmed {
			if err := k.results.Confirm(false); err != nil {
				return nil, err
			}
		}
	}
	return k.results.PublishWithDeferredConfirm("", k.side.w.Queue, false, false, message)
}
