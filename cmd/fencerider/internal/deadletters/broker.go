package deadletters

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Broker is a command's access to one virtual host of RabbitMQ.
type Broker struct {
	// Login is not needed to count through rabbitmqctl.
	Login Login
	// Facts is nil if the command has neither rabbitmqctl nor the management API. It can then only
	// count, and resend all messages.
	Facts *rabbitmq.Facts
	// ErrOtherBroker is the error for facts that are not those of the broker at the AMQP address.
	ErrOtherBroker error
	Printer        Printer
	Now            func() time.Time

	// windowBytes replaces [maxWindowBytes] in tests.
	windowBytes int
}

func (b Broker) withConnection(ctx context.Context, use func(*connection) error) error {
	c, err := b.Login.connect(ctx)
	if err != nil {
		return err
	}
	defer c.close()
	if err = use(c); err != nil && ctx.Err() != nil {
		return errInterrupted // the signal has cut the connection
	}
	return err
}

// hasOwnCredentials reports whether the operator has given credentials.
func (b Broker) hasOwnCredentials() bool { return b.Login.Broker != nil && !b.Login.IsTemporary }

// FindDeadQueues fills in the user's own dead-letter queue for each job queue that has no
// QUEUE.dead, and says so.
func (b Broker) FindDeadQueues(ctx context.Context, all []Queues) error {
	for i, q := range all {
		if q.DeadQueue != "" || b.Facts == nil {
			continue
		}
		// AMQP is asked first, so that a count or an unfiltered resend works without the management API.
		if b.hasOwnCredentials() {
			var lookup error
			if err := b.withConnection(ctx, func(c *connection) error { _, lookup = c.state(q.deadQueue()); return nil }); err != nil {
				return err
			}
			if code := closeCode(lookup); code != amqp091.NotFound && code != amqp091.AccessRefused {
				continue
			}
		}
		found, err := b.Facts.FindDeadQueue(ctx, q.Queue)
		if err != nil {
			return err
		}
		if found.IsCustom {
			all[i].DeadQueue = found.Name
			fmt.Fprintln(b.Printer.Progress, found.Notice())
		}
	}
	return nil
}

// Count prints how many messages wait in each dead-letter queue. It scans nothing, so the number
// for a shared queue includes the messages of other job queues.
func (b Broker) Count(ctx context.Context, all []Queues) error {
	lengths := make([]int, len(all))
	for i, q := range all {
		var err error
		if lengths[i], err = b.count(ctx, q); err != nil {
			return err
		}
	}
	for i, q := range all {
		b.Printer.result(q, "dead letters: %d", lengths[i])
		if q.deadQueue() != rabbitmq.DeadQueue(q.Queue) && lengths[i] > 0 {
			b.Printer.progress(q, "that is all of %s, including any messages of other queues; list shows where each was dead-lettered", q.deadQueue())
		}
	}
	return nil
}

func (b Broker) count(ctx context.Context, q Queues) (n int, err error) {
	if !b.hasOwnCredentials() {
		if n, err = b.Facts.Count(ctx, q.deadQueue()); errors.Is(err, rabbitmq.ErrNoQueue) {
			return 0, q.missingError("check --dead-queue")
		}
		return n, err
	}
	err = b.withConnection(ctx, func(c *connection) error {
		if err := checkQueues(c, q, false); err != nil {
			return err
		}
		if n, err = c.length(q.deadQueue()); err != nil {
			return queueError{q.deadQueue(), err}
		}
		return nil
	})
	return n, err
}

// newSender takes the cautious answer to each question that the facts cannot answer. isSameBroker
// is set if the facts are already known to describe the broker at the AMQP address.
func (b Broker) newSender(ctx context.Context, conn *connection, q Queues, isSameBroker bool) *sender {
	t := topology{
		mayHaveQueue:       func(string) bool { return true },
		mayDeadLetterByKey: func() bool { return true },
		reachesOnlyQueue:   func(string, []string) bool { return false },
		mayRefuseKeys:      !b.Login.IsTemporary,
	}
	if b.Facts == nil {
		return newSender(conn, q, t, true)
	}
	// The current batch is finished after a signal, and its jobs must keep their keys.
	steady := context.WithoutCancel(ctx)
	t.mayHaveQueue = func(name string) bool {
		_, err := b.Facts.Queue(steady, name)
		return !errors.Is(err, rabbitmq.ErrNoQueue)
	}
	t.mayDeadLetterByKey = sync.OnceValue(func() bool { return b.Facts.CheckDeadLetterRoute(steady, q.Queue, q.deadQueue()) != nil })
	copiesRefused, err := b.Facts.DeadLettersRefusedJobs(ctx, q.Queue)
	if err != nil {
		// A wrong address would answer "no such queue" to every question.
		t.mayHaveQueue = func(string) bool { return true }
	} else {
		reachesOnly := b.Facts.ReachesOnly(steady, q.Queue)
		isTrusted := sync.OnceValue(func() bool { return isSameBroker || b.checkSameBroker(steady, q) == nil })
		t.reachesOnlyQueue = func(exchange string, keys []string) bool { return reachesOnly(exchange, keys) && isTrusted() }
	}
	return newSender(conn, q, t, copiesRefused || err != nil)
}

// mayBeAutoDelete reports whether a queue may be auto-delete. Without facts, it redeclares the
// queue as durable and not auto-delete: RabbitMQ compares these two flags before the arguments, and
// its refusal names the first difference. A transient queue is classic, so basic.get suits it, too.
func (b Broker) mayBeAutoDelete(ctx context.Context, conn *connection, queue string) bool {
	if b.Facts != nil {
		if q, err := b.Facts.Queue(ctx, queue); err == nil {
			return q.AutoDelete
		}
	}
	const durable = 2
	arguments := append(wire.AppendShort([]byte{0, 0}, queue), durable, 0, 0, 0, 0)
	_, err := conn.tryCall(wire.AppendMethod(nil, channel, wire.QueueDeclare, arguments), wire.QueueDeclareOK)
	return closeReasonContains(err, "arg 'auto_delete'") || closeReasonContains(err, "arg 'durable'")
}

func (b Broker) deadLetterDestinations(ctx context.Context, queue string) ([]string, error) {
	return b.Facts.DeadLetterDestinations(ctx, queue)
}
