package deadletters

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// checkQueues returns an error if the dead-letter queue doesn't exist. If needsJobs is set, the job
// queue must exist too.
func checkQueues(c *connection, q Queues, needsJobs bool) error {
	if _, err := c.state(q.deadQueue()); closeCode(err) == amqp091.NotFound {
		return missingDeadQueue(c, q)
	} else if err != nil {
		return queueError{q.deadQueue(), err}
	}
	if !needsJobs {
		return nil
	}
	if _, err := c.state(q.Queue); closeCode(err) == amqp091.NotFound {
		return fmt.Errorf("queue %s does not exist in virtual host %s; declare it first", q.Queue, q.VHost)
	} else if err != nil {
		return queueError{q.Queue, err}
	}
	return nil
}

// missingDeadQueue returns the error for a dead-letter queue that doesn't exist. Its advice is a
// best guess, because AMQP exposes neither a queue's arguments nor its policy.
func missingDeadQueue(c *connection, q Queues) error {
	remedy := "if the queue has its own dead-letter exchange, see docs/dead-letter-queues.md#use-your-own-dead-letter-exchange; " +
		"otherwise, create the dead-letter queue with `fencerider dead-letters keep`"
	switch _, err := c.state(q.Queue); {
	case q.deadQueue() != rabbitmq.DeadQueue(q.Queue):
		remedy = "check --dead-queue"
	case strings.HasSuffix(q.Queue, rabbitmq.DeadQueue("")):
		remedy = "pass the name of the job queue, not of its dead-letter queue"
	case closeCode(err) == amqp091.NotFound:
		remedy = "queue " + q.Queue + " does not exist either, so check the name (to select a message by ID, use --id). " +
			"For a new job queue, create the dead-letter queue with `fencerider dead-letters keep`"
	}
	return q.missingError(remedy)
}

func (s Queues) missingError(remedy string) error {
	return fmt.Errorf("queue %s does not exist in virtual host %s; %s", s.deadQueue(), s.VHost, remedy)
}

// tooManyError returns the error for a dead-letter queue with more than [maxScanMessages] messages.
func (s Queues) tooManyError(total int) error {
	remedy := "to resend all of them, run `fencerider dead-letters resend` without filters"
	if s.deadQueue() != rabbitmq.DeadQueue(s.Queue) { // an unfiltered resend reads only QUEUE.dead
		remedy = "move some of them to another queue, for example with a shovel, and run the command for each queue with --dead-queue"
	}
	return fmt.Errorf("queue %s has %d messages, but a scan can read at most %d; %s", s.deadQueue(), total, maxScanMessages, remedy)
}

// scanSettings holds the properties of a dead-letter queue that determine how a scan reads it.
type scanSettings struct {
	// crashedConsumers is the number of consumers that RabbitMQ still reports although their nodes
	// have crashed.
	crashedConsumers int
	// meanBytes is the mean size of a message body, or zero if unknown. The mean is used instead of
	// the total size, because the management API's statistics lag by seconds and can omit the
	// latest messages.
	meanBytes int
	// allowsOneConsumer is set if the queue uses a single active consumer, so that a second
	// consumer would receive no messages.
	allowsOneConsumer bool
	isAutoDelete      bool
}

// prepareScan acquires the dead-letter queue's lock and returns the settings for a scan. It fails
// if the scan could lose, reorder or miss messages.
func (b Broker) prepareScan(ctx context.Context, conns connPair, q Queues, verb Verb) (terms scanSettings, err error) {
	if err := checkQueues(conns.target, q, verb == Resend); err != nil {
		return terms, err
	}
	// With any user but a temporary one, checkSameBroker needs the lock queue.
	suspects, err := lock{conns: conns, queues: q, printer: b.Printer, isOptional: b.Login.IsTemporary}.awaitForScan(ctx)
	if err != nil {
		return terms, err
	}
	if err := b.checkOtherClients(ctx, q, suspects); err != nil {
		return terms, err
	}
	if err := b.checkSameBroker(ctx, q); err != nil {
		return terms, err
	}
	if err := b.Facts.CheckRequeueSafe(ctx, q.deadQueue()); err != nil {
		return terms, err
	}
	dead, err := b.Facts.Queue(ctx, q.deadQueue())
	if err != nil {
		return terms, err
	}
	// The cached statistics may predate the lock, and count messages that the previous scan was
	// holding. Refresh them before concluding that another client holds messages.
	if held, _ := dead.Unacknowledged(); held > 0 {
		if dead, err = b.Facts.Refresh(ctx, q.deadQueue()); err != nil {
			return terms, err
		}
		if held, _ = dead.Unacknowledged(); held > 0 {
			return terms, queueError{q.deadQueue(), errHeld}
		}
	}
	terms = scanSettings{crashedConsumers: suspects.consumers, allowsOneConsumer: dead.HasSingleActiveConsumer(), isAutoDelete: dead.AutoDelete}
	if bytes, messages, _ := dead.Size(); messages > 0 {
		terms.meanBytes = bytes / messages
	}
	return terms, nil
}

// checkOtherClients double-checks the assumption that the dead-letter queue's other clients have
// crashed, and returns an error if one of their consumers may be alive. A consumer that takes no
// messages isn't necessarily dead, because its prefetch may just be full.
func (b Broker) checkOtherClients(ctx context.Context, q Queues, suspects otherClients) error {
	if suspects == (otherClients{}) {
		return nil
	}
	if suspects.consumers > 0 {
		dead, err := b.Facts.Refresh(ctx, q.deadQueue())
		if err != nil {
			return err
		}
		if isAlive, isKnown := dead.HasLiveConsumer(); isAlive || !isKnown && !suspects.isLocked {
			return queueError{q.deadQueue(), suspects.cause()}
		}
	}
	b.Printer.progress(q, "the other client is not consuming any messages and has probably crashed; continuing")
	return nil
}

// checkSameBroker verifies that b.Facts describes the broker at the AMQP address, by looking up the
// lock queue that was declared over AMQP. It retries briefly, because another cluster node may take
// a moment to see that queue.
func (b Broker) checkSameBroker(ctx context.Context, q Queues) error {
	if b.Login.IsTemporary {
		return nil // the temporary user exists only on the broker that rabbitmqctl manages
	}
	for end := time.Now().Add(releaseTimeout); ; {
		if _, err := b.Facts.Refresh(ctx, q.lockQueue()); !errors.Is(err, rabbitmq.ErrNoQueue) {
			return err
		}
		if time.Now().After(end) || !retry.Sleep(ctx, pollInterval) {
			return b.ErrOtherBroker
		}
	}
}
