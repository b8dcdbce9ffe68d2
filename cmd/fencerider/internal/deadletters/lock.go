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
	// releaseTimeout is how long the lock and the letters of a command that has ended may take to return.
	releaseTimeout = 3 * time.Second
	// crashTimeout is how long letters must wait untouched before a lock or a consumer counts as that of a crashed node.
	// The management API shows a consumer within 5 s.
	crashTimeout = 10 * time.Second
	// maxResendWait is how long an unfiltered resend waits for another command.
	maxResendWait = 5 * time.Minute
)

// The causes for which a scan does not get its turn.
const (
	errLocked   knownError = "another command looks at its letters, or sends them again; try again when it has ended"
	errConsumed knownError = "another client consumes its letters, so a look would miss or reorder them; stop that client, or wait for the end of a resend"
	errHeld     knownError = "another client consumes or holds its letters, so a look would miss or reorder them; stop that client"
)

// otherClients is what a scan sees of other clients at one moment.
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

// lockWait decides whether a scan may begin.
//
// RabbitMQ keeps the lock and the consumer of a crashed node until that node is back, and no request removes them. But it takes
// their letters back, and no letter waits while a scan lives. So letters that go on waiting show that the rival is dead.
type lockWait struct {
	// ready is the number of letters at the last moment, and untouchedSince the time from which it has neither fallen nor been zero.
	ready          int
	untouchedSince time.Duration
}

// decision is the result of [lockWait.decide].
type decision uint8

const (
	keepWaiting decision = iota
	beginScan
	stopWaiting
	// suspectCrash means that no rival has taken a letter for [crashTimeout].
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

// lock is the exclusive queue DEAD.lock. It is released when the source connection closes.
type lock struct {
	conns   connPair
	queues  Queues
	printer Printer
}

// poll tries to take the lock, unless an earlier call has taken it, and reads the queue's state.
func (l lock) poll(r *otherClients) (err error) {
	if r.isLocked {
		_, err = l.conns.source.tryCall(wire.AppendExclusiveQueue(nil, channel, l.queues.lockQueue()), wire.QueueDeclareOK)
		if r.isLocked = closeCode(err) == amqp091.ResourceLocked; err != nil && !r.isLocked {
			return queueError{l.queues.lockQueue(), err}
		}
	}
	if r.queueState, err = l.conns.target.state(l.queues.deadQueue()); err != nil {
		return queueError{l.queues.deadQueue(), err}
	}
	return nil
}

// backOff waits before the next attempt. The pauses grow, since RabbitMQ logs each refused lock.
func backOff(ctx context.Context, waited time.Duration) error {
	retry.Sleep(ctx, min(time.Second, pollInterval+waited/2))
	return interruption(ctx)
}

// awaitForScan takes the lock, and waits until the queue has no consumer. It returns the rivals that
// remain because their node seems to have crashed, or the zero value.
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
			l.printer.progress(l.queues, "another client has a lock or a consumer at its dead letters; "+
				"waiting %.0f s to see whether its node has crashed", crashTimeout.Seconds())
		}
		if err := backOff(ctx, waited); err != nil {
			return r, err
		}
	}
}

// awaitForResend takes the lock for an unfiltered resend, which would otherwise take messages from
// the middle of a scan. It goes on without the lock if the user may not declare it, if the virtual
// host allows no further queue, or if the lock's owner seems to have crashed.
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
			l.printer.progress(l.queues, "the owner of %s takes no message, so this command goes on", l.queues.lockQueue())
			return nil
		case waited >= maxResendWait:
			return queueError{l.queues.deadQueue(), errLocked}
		case !hasSaid:
			l.printer.result(l.queues, "waiting for a command that looks at its dead letters")
		}
		if err := backOff(ctx, waited); err != nil {
			return err
		}
	}
}
