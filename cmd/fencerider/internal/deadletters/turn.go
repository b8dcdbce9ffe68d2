package deadletters

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	pollInterval = 50 * time.Millisecond
	// settleTime is how long the lock and the letters of a command that has ended may take to return.
	settleTime = 3 * time.Second
	// crashTime is how long letters must wait untouched before a lock or a consumer counts as that of a crashed node.
	// The management API shows a consumer within 5 s.
	crashTime = 10 * time.Second
)

// The causes for which a scan does not get its turn.
var (
	errLocked   = errors.New("another command looks at its letters; try again when it has ended")
	errConsumed = errors.New("another client consumes its letters, so a look would miss or reorder them; stop that client, or wait for the end of a resend")
)

func (h *holder) busy(cause error) error { return fmt.Errorf("queue %s: %w", h.dead, cause) }

// lock names the exclusive queue that keeps other scans with a login out.
func (h *holder) lock() string { return h.dead + ".lock" }

// rivals is what a scan sees of other clients at one moment.
type rivals struct {
	queueState
	isLocked bool
}

func (r rivals) cause() error {
	if r.isLocked {
		return errLocked
	}
	return errConsumed
}

// turn decides whether a scan may begin.
//
// RabbitMQ keeps the lock and the consumer of a crashed node until that node is back, and no request removes them. But it takes
// their letters back, and no letter waits while a scan lives. So letters that go on waiting show that the rival is dead.
type turn struct {
	// waiting is the number of letters at the last moment, and untouchedSince the time from which it has neither fallen nor been zero.
	waiting        int
	untouchedSince time.Duration
}

// decision is the result of [turn.decide].
type decision uint8

const (
	wait decision = iota
	begin
	giveUp
	// suspectCrash means that no rival has taken a letter for [crashTime].
	suspectCrash
)

func (t *turn) decide(r rivals, waited time.Duration) decision {
	isTouched := r.waiting == 0 || r.waiting < t.waiting
	t.waiting = r.waiting
	if isTouched {
		t.untouchedSince = waited
	}
	switch {
	case !r.isLocked && r.consumers == 0:
		return begin
	case isTouched && waited >= settleTime:
		return giveUp
	case waited-t.untouchedSince >= crashTime:
		return suspectCrash
	}
	return wait
}

// awaitTurn takes the lock, and waits until the queue has no consumer. It goes on beside those of a crashed node, and returns their number.
func (h *holder) awaitTurn(ctx context.Context) (others int, err error) {
	var t turn
	r := rivals{isLocked: true}
	hasSaid := false
	for start := time.Now(); ; {
		if r.isLocked {
			if r.isLocked, err = h.isLockedByOther(); err != nil {
				return 0, h.failure(h.lock(), err)
			}
		}
		if r.queueState, err = h.target.state(h.dead); err != nil {
			return 0, h.failure(h.dead, err)
		}

		waited := time.Since(start)
		switch t.decide(r, waited) {
		case begin:
			return 0, nil
		case giveUp:
			return 0, h.busy(r.cause())
		case suspectCrash:
			return r.consumers, h.checkCrash(ctx, r)
		case wait:
		}
		if waited > settleTime && !hasSaid {
			hasSaid = true
			h.scan.remark("another client has a lock or a consumer at its dead letters; "+
				"waiting %.0f s to see whether its node has crashed", crashTime.Seconds())
		}
		// RabbitMQ logs each refused lock.
		if !retry.Sleep(ctx, min(time.Second, pollInterval+waited/2)) {
			return 0, errInterrupted
		}
	}
}

// isLockedByOther tries to take the lock.
func (h *holder) isLockedByOther() (bool, error) {
	_, err := h.source.ask(wire.AppendExclusiveQueue(nil, channel, h.lock()), wire.QueueDeclareOK)
	if refusal(err) == amqp091.ResourceLocked {
		return true, h.source.reopen()
	}
	return false, err
}

// checkCrash fails if the idle consumers may be alive, and merely have no room. Only statistics show that.
func (h *holder) checkCrash(ctx context.Context, r rivals) error {
	if r.consumers > 0 {
		q, err := h.management.ReadQueue(ctx, h.scan.VHost, h.dead)
		if err != nil {
			return err
		}
		if isAlive, isKnown := q.HasLiveConsumer(); isAlive || !isKnown && !r.isLocked {
			return h.busy(errConsumed)
		}
	}
	h.scan.remark("that client takes no letter, so this command goes on")
	return nil
}
