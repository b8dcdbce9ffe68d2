package settle

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// presenceQueuePrefix starts the name of every presence queue: the exclusive queue that a
	// connection declares so that other sidecars can tell when the connection has closed.
	presenceQueuePrefix = "fencerider.presence."
	// NoPresence is the queue name stored in the commit log for a connection that has no presence
	// queue. Settlement can't detect when such a connection closes, so it waits for the full
	// [DrainTime].
	NoPresence = presenceQueuePrefix + "none"
	// settleQueuePrefix is the prefix of the exclusive queues that let only one connection at a
	// time replay a lock's messages.
	settleQueuePrefix = "fencerider.settle."
	// firstPollDelay and maxPollDelay are the initial and maximum delay between two checks of
	// whether another connection still owns a queue.
	firstPollDelay = 5 * time.Millisecond
	maxPollDelay   = time.Second
	// pollTimeout limits how long one settlement attempt (a replay of a lock's open commits) waits
	// for another connection's queue to disappear. It is short because the original sidecar may
	// still receive its confirm. That sidecar can't record the commit's outcome while this one has
	// claimed the commit for settlement.
	pollTimeout = 2 * time.Second
)

// NewPresenceQueue returns a random name for a connection's presence queue. The name can't be
// guessed, so only readers of the commit log can learn it.
func NewPresenceQueue() string { return presenceQueuePrefix + leaseclient.NewID("c") }

// QueueRefusal explains the reply code with which RabbitMQ refused to declare one of the sidecar's
// own queues.
func QueueRefusal(code uint16) string {
	switch code {
	case amqp091.AccessRefused:
		return `the RabbitMQ user lacks the configure permission for queues matching ^fencerider\.`
	case amqp091.PreconditionFailed:
		return "the virtual host (max-queues) or the cluster (cluster_queue_limit) has reached its queue limit"
	}
	return "RabbitMQ refused to declare the queue; see RabbitMQ's log for the reason"
}

// errEarlierConnection means that settlement must wait, because a message may still arrive over an
// earlier connection.
var errEarlierConnection = &fence.BlockedError{Reason: fence.BlockedByConnection}

// declare sends one queue.declare. It returns zero if the declaration succeeds, and the broker's
// reply code if the broker refuses it.
func (p *publisher) declare(declare []byte) (uint16, error) {
	var out []byte
	if !p.declareChannelOpen {
		out = wire.AppendMethod(nil, declareChannel, wire.ChannelOpen, []byte{0})
	}
	if _, err := p.Write(append(out, declare...)); err != nil {
		return 0, err
	}
	if !p.declareChannelOpen {
		if _, err := p.Expect(wire.ChannelOpenOK); err != nil {
			return 0, err
		}
		p.declareChannelOpen = true
	}
	_, err := p.Expect(wire.QueueDeclareOK)
	refused, ok := errors.AsType[*upstream.RefusedError](err)
	if !ok {
		return 0, err
	}
	p.declareChannelOpen = false
	_, err = p.Write(wire.AppendMethod(nil, declareChannel, wire.ChannelCloseOK, nil))
	return refused.Code, err
}

// declareUntilUnlocked retries a queue.declare for as long as the broker replies RESOURCE_LOCKED,
// which means that another connection owns the queue. It returns the final reply code, or
// errEarlierConnection after pollTimeout.
func (p *publisher) declareUntilUnlocked(ctx context.Context, declare []byte) (uint16, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	pause := retry.Backoff{First: firstPollDelay, Max: maxPollDelay}
	for {
		_ = p.SetDeadline(deadlineOf(ctx))
		code, err := p.declare(declare)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			// Treat a timeout like a locked queue. If the queue's node is down, the broker takes a
			// minute to reply.
			return 0, errEarlierConnection
		}
		if err != nil || code != amqp091.ResourceLocked {
			return code, err
		}
		if !pause.Wait(ctx) {
			return 0, errEarlierConnection
		}
	}
}

// lockSettlement declares an exclusive queue that acts as a mutex for the settlements of one lock.
// It waits until no other connection owns the queue, and then owns the queue until this connection
// closes. This prevents a message from an interrupted earlier settlement from arriving among this
// settlement's messages.
func (p *publisher) lockSettlement(ctx context.Context, lockKey string) error {
	if p.hasSettleQueue {
		return nil
	}
	p.hasSettleQueue = true
	queue := settleQueuePrefix + lockKey[strings.LastIndexByte(lockKey, ':')+1:]
	code, err := p.declareUntilUnlocked(ctx, wire.AppendExclusiveQueue(nil, declareChannel, queue))
	if code != 0 {
		p.log.Warn("cannot declare the exclusive queue that stops two sidecars from republishing a key's messages at once, "+
			"so messages may arrive out of order: "+QueueRefusal(code), zap.Uint16("reply_code", code))
	}
	return err
}

// awaitGone waits until a presence queue has been deleted. From then on, no message can arrive over
// the connection that declared the queue.
func (p *publisher) awaitGone(ctx context.Context, queue string) error {
	if queue == NoPresence {
		return errEarlierConnection
	}
	code, err := p.declareUntilUnlocked(ctx, wire.AppendPassiveQueue(nil, declareChannel, queue))
	if err == nil && code != amqp091.NotFound {
		// The broker refused the passive declare, so the queue may still exist.
		return errEarlierConnection
	}
	return err
}
