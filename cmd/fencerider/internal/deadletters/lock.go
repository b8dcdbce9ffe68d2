package deadletters

import (
	"context"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	pollInterval = 50 * time.Millisecond
	// releaseTimeout is how long RabbitMQ is given to release the lock and requeue the messages of
	// a command that has exited.
	releaseTimeout = 3 * time.Second
	// crashTimeout is how long messages must sit unconsumed before another client's lock or
	// consumer is assumed to belong to a crashed node. It exceeds the 5 s that the management API
	// can take to show a live consumer.
	crashTimeout = 10 * time.Second
	// maxResendWait is how long an unfiltered resend waits for another command to release the lock.
	maxResendWait = 5 * time.Minute
)

// Errors for a scan that can't start because another client is using the dead-letter queue.
const (
	errLocked   knownError = "another command is scanning or resending the dead-lettered messages; try again when it has finished"
	errConsumed knownError = "another client is consuming from this queue, so a scan would miss or reorder messages; " +
		"stop that client or, if it is a resend, wait for it to finish"
	errHeld knownError = "another client holds unacknowledged messages from this queue, so a scan would miss or reorder them; " +
		"stop that client"
)

// otherClients is a snapshot of how other clients are using a dead-letter queue: its message and
// consumer counts, and whether another command holds the lock.
type otherClients struct {
	queueState
	isLocked bool
}

func (r otherClients) cause() error {
	if r.isLocked {
		return errLocked
	}
	return errConsumed
}

// lockWait decides whether a scan can start, or must wait for another client.
//
// When a cluster node crashes, RabbitMQ reports that node's lock and consumers until the node is
// back, and no request can remove them. It does requeue their messages, though, whereas a live scan
// leaves no message ready. If messages stay ready for long enough, the other client must therefore
// be dead.
type lockWait struct {
	// ready is the number of ready messages at the previous poll. untouchedSince is the last time
	// that this number decreased or was zero. It is an offset from the start of the wait.
	ready          int
	untouchedSince time.Duration
}

// decision is the result of [lockWait.decide].
type decision uint8

const (
	keepWaiting decision = iota
	beginScan
	stopWaiting
	// suspectCrash means that no other client has taken a message for [crashTimeout], so the
	// client's node has probably crashed.
	suspectCrash
)

func (t *lockWait) decide(r otherClients, waited time.Duration) decision {
	isTouched := r.ready == 0 || r.ready < t.ready
	t.ready = r.ready
	if isTouched {
		t.untouchedSince = waited
	}
	switch {
	case !r.isLocked && r.consumers == 0:
		return beginScan
	case isTouched && waited >= releaseTimeout:
		return stopWaiting
	case waited-t.untouchedSince >= crashTimeout:
		return suspectCrash
	}
	return keepWaiting
}

// lock gives one command at a time access to a dead-letter queue. It is implemented as an exclusive
// queue, so RabbitMQ releases it when the source connection closes.
type lock struct {
	conns   connPair
	queues  Queues
	printer Printer
	// isOptional is set if a scan may run without the lock when the virtual host has no room for
	// the lock queue. The checks for other consumers still apply.
	isOptional bool
}

// poll tries to acquire the lock, unless an earlier call has acquired it, and updates r with the
// dead-letter queue's current counts.
func (l lock) poll(r *otherClients) (err error) {
	if r.isLocked {
		_, err = l.conns.source.tryCall(wire.AppendExclusiveQueue(nil, channel, l.queues.lockQueue()), wire.QueueDeclareOK)
		r.isLocked = closeCode(err) == amqp091.ResourceLocked
		if isSkipped := l.isOptional && isQueueLimit(err); err != nil && !r.isLocked && !isSkipped {
			return queueError{l.queues.lockQueue(), err}
		}
	}
	if r.queueState, err = l.conns.target.state(l.queues.deadQueue()); err != nil {
		return queueError{l.queues.deadQueue(), err}
	}
	return nil
}

func isQueueLimit(err error) bool { return closeReasonContains(err, "queue limit") }

// backOff sleeps before the next attempt to acquire the lock. The delay grows with the time waited,
// because RabbitMQ logs every failed attempt.
func backOff(ctx context.Context, waited time.Duration) error {
	retry.Sleep(ctx, min(time.Second, pollInterval+waited/2))
	return interruption(ctx)
}

// awaitForScan acquires the lock and waits until the dead-letter queue has no consumers. If another
// client's lock or consumers remain and its node seems to have crashed, awaitForScan stops waiting
// and describes that client. Otherwise a successful call returns the zero value.
func (l lock) awaitForScan(ctx context.Context) (otherClients, error) {
	var t lockWait
	r := otherClients{isLocked: true}
	hasSaid := false
	for start := time.Now(); ; {
		if err := l.poll(&r); err != nil {
			return r, err
		}
		waited := time.Since(start)
		switch t.decide(r, waited) {
		case beginScan:
			return otherClients{}, nil
		case stopWaiting:
			return r, queueError{l.queues.deadQueue(), r.cause()}
		case suspectCrash:
			return r, nil
		case keepWaiting:
		}
		if waited > releaseTimeout && !hasSaid {
			hasSaid = true
			l.printer.progress(l.queues, "another client has locked or is consuming from the dead-letter queue; "+
				"waiting %.0f s to see whether that client's RabbitMQ node has crashed", crashTimeout.Seconds())
		}
		if err := backOff(ctx, waited); err != nil {
			return r, err
		}
	}
}

// awaitForResend acquires the lock for an unfiltered resend, so that the resend doesn't take
// messages from a running scan. It proceeds without the lock if the user isn't allowed to declare
// the lock queue, if the virtual host is at its queue limit, or if the lock's holder seems to have
// crashed.
func (l lock) awaitForResend(ctx context.Context) error {
	var t lockWait
	r := otherClients{isLocked: true}
	var usedAt time.Duration
	for start, hasSaid := time.Now(), false; ; hasSaid = true {
		err := l.poll(&r)
		if code := closeCode(err); code == amqp091.AccessRefused || code == amqp091.PreconditionFailed {
			return nil
		}
		if err != nil || !r.isLocked {
			return err
		}
		waited := time.Since(start)
		if r.consumers > 0 {
			usedAt = waited
		}
		switch {
		case t.decide(r, waited) == suspectCrash, waited-usedAt >= crashTimeout:
			l.printer.progress(l.queues,
				"the client that holds the lock %s is not consuming any messages; continuing without the lock", l.queues.lockQueue())
			return nil
		case waited >= maxResendWait:
			return queueError{l.queues.deadQueue(), errLocked}
		case !hasSaid:
			l.printer.result(l.queues, "waiting for another command to finish with the dead-letter queue")
		}
		if err := backOff(ctx, waited); err != nil {
			return err
		}
	}
}
