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
	// presenceQueuePrefix is the prefix of presence queue names.
	presenceQueuePrefix = "fencerider.presence."
	// NoPresence is logged for a connection that has no presence queue. Settlement cannot see such
	// a connection close, so it waits for the whole [DrainTime].
	NoPresence = presenceQueuePrefix + "none"
	// settleQueuePrefix is the prefix of the exclusive queues that serialize the settlements of one lock.
	settleQueuePrefix = "fencerider.settle."
	// firstPollDelay and maxPollDelay bound the pause between two polls of a queue.
	firstPollDelay = 5 * time.Millisecond
	maxPollDelay   = time.Second
	// pollTimeout bounds the wait for a queue in one settlement. It is short because the original
	// sidecar may still get its confirm, and can end the commit only while no settler has the
	// claim.
	pollTimeout = 2 * time.Second
)

// NewPresenceQueue returns a random name for a presence queue. Only readers of the commit log can
// learn the name.
func NewPresenceQueue() string { return presenceQueuePrefix + leaseclient.NewID("c") }

// QueueRefusal explains the reply code with which RabbitMQ refused to declare one of the sidecar's
// own queues.
func QueueRefusal(code uint16) string {
	switch code {
	case amqp091.AccessRefused:
		return `the user may not configure queues named ^fencerider\.`
	case amqp091.PreconditionFailed:
		return "the virtual host (max-queues) or the cluster (cluster_queue_limit) is at its limit of queues"
	}
	return "RabbitMQ has refused the queue; its log says why"
}

// errEarlierConnection says that a message may still arrive from an earlier connection.
var errEarlierConnection = &fence.BlockedError{Reason: fence.BlockedByConnection}

// declare sends one queue.declare, and returns the code with which the broker refuses it. The code is
// zero when the broker accepts it.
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

// declareUntilUnlocked repeats a queue.declare while the broker replies RESOURCE_LOCKED, which means that
// another connection has the queue. It returns the last reply code.
func (p *publisher) declareUntilUnlocked(ctx context.Context, declare []byte) (uint16, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	pause := retry.Backoff{First: firstPollDelay, Max: maxPollDelay}
	for {
		_ = p.SetDeadline(deadlineOf(ctx))
		code, err := p.declare(declare)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			// If the queue's node is down, the broker takes a minute to reply.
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

// lockSettlement declares an exclusive queue that acts as a mutex for the settlements of one lock. It
// waits until no other connection has the queue, and keeps it until this connection closes. So a
// message of an abandoned settlement cannot arrive between the messages of this one.
func (p *publisher) lockSettlement(ctx context.Context, lockKey string) error {
	if p.hasSettleQueue {
		return nil
	}
	p.hasSettleQueue = true
	queue := settleQueuePrefix + lockKey[strings.LastIndexByte(lockKey, ':')+1:]
	code, err := p.declareUntilUnlocked(ctx, wire.AppendExclusiveQueue(nil, declareChannel, queue))
	if code != 0 {
		p.log.Warn("the sidecar cannot declare a queue, so two settlements of one lock are not kept apart: "+QueueRefusal(code),
			zap.Uint16("reply_code", code))
	}
	return err
}

// awaitGone waits until a presence queue is gone. From then on, no message arrives from the
// connection that had declared it.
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
