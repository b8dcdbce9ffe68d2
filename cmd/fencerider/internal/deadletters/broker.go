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

// Broker runs the dead-letter commands against one RabbitMQ virtual host.
type Broker struct {
	// Login is the AMQP address and credentials. [Broker.Count] doesn't need it when rabbitmqctl is
	// used.
	Login Login
	// Facts looks up queue settings through rabbitmqctl or the management API. It is nil if neither
	// is available, in which case only counting and unfiltered resends work.
	Facts *rabbitmq.Facts
	// ErrOtherBroker is returned if Facts turns out to describe a different broker than the one at
	// the AMQP address.
	ErrOtherBroker error
	Printer        Printer
	Now            func() time.Time

	// windowBytes overrides [maxWindowBytes] in tests.
	windowBytes int
}

func (b Broker) withConnection(ctx context.Context, use func(*connection) error) error {
	c, err := b.Login.connect(ctx)
	if err != nil {
		return err
	}
	defer c.close()
	if err = use(c); err != nil && ctx.Err() != nil {
		return errInterrupted // a signal closed the connection
	}
	return err
}

// hasOwnCredentials reports whether the command logs in with credentials that the operator
// supplied, rather than as a temporary user.
func (b Broker) hasOwnCredentials() bool { return b.Login.Broker != nil && !b.Login.IsTemporary }

// FindDeadQueues looks for a custom dead-letter queue for each job queue that has no QUEUE.dead. It
// stores each queue that it finds in [Queues.DeadQueue], and prints a notice.
func (b Broker) FindDeadQueues(ctx context.Context, all []Queues) error {
	for i, q := range all {
		if q.DeadQueue != "" || b.Facts == nil {
			continue
		}
		// Look for QUEUE.dead over AMQP first, so that a count or an unfiltered resend works even
		// if the management API is unavailable.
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

// Count prints the number of ready messages in each dead-letter queue. It doesn't read the
// messages, so the number for a shared dead-letter queue includes those of other job queues.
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
			b.Printer.progress(q,
				"this count covers all of %s, including any messages from other queues; "+
					"`fencerider dead-letters list` shows each message's source queue", q.deadQueue())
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

// newSender returns a sender for the job queue of q. Where b.Facts can't answer a question about
// the broker's topology, the sender makes the safest assumption. isSameBroker is set if b.Facts is
// already known to describe the broker at the AMQP address.
func (b Broker) newSender(ctx context.Context, conn *connection, q Queues, isSameBroker bool) *sender {
	t := topology{
		mayHaveQueue:       func(string) bool { return true },
		mayDeadLetterByKey: func() bool { return true },
		reachesOnlyQueue:   func(string, []string) bool { return false },
		reachesQueue:       func(string, string) bool { return false },
		suitsWorkers:       func() bool { return false },
		mayRefuseKeys:      !b.Login.IsTemporary,
	}
	if b.Facts == nil {
		return newSender(conn, q, t, true)
	}
	// Topology lookups ignore signals. The current batch is still completed after a signal, and a
	// failed lookup could cost its jobs their routing keys.
	steady := context.WithoutCancel(ctx)
	t.mayHaveQueue = func(name string) bool {
		_, err := b.Facts.Queue(steady, name)
		return !errors.Is(err, rabbitmq.ErrNoQueue)
	}
	t.mayDeadLetterByKey = sync.OnceValue(func() bool { return !b.Facts.DeadLettersKey(steady, q.Queue, q.deadQueue(), q.Queue) })
	copiesRefused, err := b.Facts.DeadLettersRefusedJobs(ctx, q.Queue)
	if err != nil {
		// The lookup failed, so don't trust b.Facts to say that a queue is missing. A wrong
		// management URL would report every queue as missing.
		t.mayHaveQueue = func(string) bool { return true }
	} else {
		reachesOnly := b.Facts.ReachesOnly(steady, q.Queue)
		isTrusted := sync.OnceValue(func() bool { return isSameBroker || b.checkSameBroker(steady, q) == nil })
		t.reachesOnlyQueue = func(exchange string, keys []string) bool { return reachesOnly(exchange, keys) && isTrusted() }
		t.reachesQueue = b.Facts.Reaches(steady, q.Queue)
		t.suitsWorkers = sync.OnceValue(func() bool {
			return isTrusted() && b.Facts.CanReplaceDefaultExchange(steady, q.Queue, resendExchange(q))
		})
	}
	return newSender(conn, q, t, copiesRefused || err != nil)
}

// mayBeAutoDelete reports whether a queue may be auto-delete.
//
// If b.Facts can't tell, it redeclares the queue as durable and not auto-delete. RabbitMQ compares
// these two flags before the arguments, and its error names the first mismatch. A mismatch in
// durability also returns true, which is harmless: a transient queue is always classic, so it can
// be read with basic.get as well.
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
