package deadletters

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	replyTimeout = 30 * time.Second
	// maxProperties is the size of the largest frame that a connection reads. It is also the frame
	// size that a connection proposes, because a resent job's properties must fit in one frame.
	// RabbitMQ's frame_max applies if it is lower.
	maxProperties = 16 << 20
	// channel is the number of the only AMQP channel that a connection opens.
	channel = 1
)

// connection is an AMQP connection with a single channel in confirm mode. It isn't safe for
// concurrent use.
type connection struct {
	client upstream.Client
	// connErr is the error that made the connection unusable, and channelErr is the broker's reason
	// for closing the channel. While either is set, requests fail immediately instead of waiting
	// for a reply.
	connErr, channelErr error
	// published is the sequence number of the latest publish on the channel, which publisher
	// confirms refer to.
	published uint64

	// writing serializes writes, so that a heartbeat isn't sent in the middle of another frame.
	writing    sync.Mutex
	stop       context.CancelFunc
	heartbeats sync.WaitGroup
}

// newConnection wraps client and sends heartbeats in the background. A command needs them because
// one of its two connections sits idle while it waits on the other.
func newConnection(ctx context.Context, client upstream.Client) *connection {
	alive, stop := context.WithCancel(ctx)
	c := &connection{client: client, stop: stop}
	c.heartbeats.Go(func() {
		for ticks := time.Tick(upstream.Heartbeat * time.Second / 2); ; {
			select {
			case <-ticks:
				_ = c.write(wire.Heartbeat) // after a write error, the next read fails too
			case <-alive.Done():
				_ = client.Close()
				return
			}
		}
	})
	return c
}

func (c *connection) close() {
	// Close gracefully, even after a channel error. The broker's reply confirms that it has read
	// all acknowledgements.
	c.channelErr = nil
	_, _ = c.call(wire.Close{Code: 200}.Append(nil, 0, wire.ConnectionClose), wire.ConnectionCloseOK)
	c.stop()
	c.heartbeats.Wait()
}

func (c *connection) write(frames []byte) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	_ = c.client.SetWriteDeadline(time.Now().Add(replyTimeout))
	_, err := c.client.Write(frames)
	return err
}

func (c *connection) send(frames []byte) error {
	if c.connErr != nil {
		return c.connErr
	}
	if c.channelErr != nil {
		return c.channelErr
	}
	c.connErr = c.write(frames)
	return c.connErr
}

// errIdle means that no frame started to arrive before the deadline. The connection is still
// usable.
var errIdle = errors.New("no AMQP frame arrived before the deadline")

// poll returns the next frame, skipping heartbeats. It returns [errIdle] if no frame arrives before
// the deadline.
func (c *connection) poll(deadline time.Time) (wire.Frame, error) {
	for c.connErr == nil {
		_ = c.client.SetReadDeadline(deadline)
		_, err := c.client.Reader.Peek(1)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, errIdle
		}
		var f wire.Frame
		if err == nil {
			_ = c.client.SetReadDeadline(time.Now().Add(replyTimeout))
			// RabbitMQ never splits a message's properties across frames, so a header frame can
			// exceed the negotiated frame size.
			f, err = wire.ReadFrame(c.client.Reader, maxProperties)
		}
		switch {
		case err != nil:
			c.connErr = err
		case f.Method() == wire.ConnectionBlocked:
			c.connErr = errAlarm
		case f.Method() == wire.ConnectionClose:
			c.connErr = reasonOf(f)
		case f.Method() == wire.ChannelClose:
			c.channelErr = reasonOf(f)
			return nil, c.channelErr
		case f.Type() != wire.FrameHeartbeat:
			return f, nil
		}
	}
	return nil, c.connErr
}

func reasonOf(closing wire.Frame) error {
	reason, _ := wire.ParseClose(closing.Payload()) // a malformed close frame yields code zero
	return &upstream.RefusedError{Close: reason}
}

// next is like [connection.poll], but treats a missed deadline as a failure of the connection.
func (c *connection) next(deadline time.Time) (wire.Frame, error) {
	f, err := c.poll(deadline)
	if errors.Is(err, errIdle) {
		c.connErr = os.ErrDeadlineExceeded
		return nil, c.connErr
	}
	return f, err
}

// await returns the next frame that carries one of the given methods, and discards all frames
// before it.
func (c *connection) await(methods ...wire.Method) (wire.Frame, error) {
	for deadline := time.Now().Add(replyTimeout); ; {
		if f, err := c.next(deadline); err != nil || slices.Contains(methods, f.Method()) {
			return f, err
		}
	}
}

func (c *connection) call(request []byte, replies ...wire.Method) (wire.Frame, error) {
	if err := c.send(request); err != nil {
		return nil, err
	}
	return c.await(replies...)
}

// reopen reopens the channel if the broker has closed it.
func (c *connection) reopen() error {
	if c.channelErr == nil {
		return c.connErr
	}
	c.channelErr = nil
	if err := c.send(wire.AppendMethod(nil, channel, wire.ChannelCloseOK, nil)); err != nil {
		return err
	}
	return c.openChannel()
}

func (c *connection) openChannel() error {
	c.published = 0
	_, err := c.call(wire.AppendOpenConfirming(nil, channel), wire.ConfirmSelectOK)
	return err
}

// closeChannel closes the channel, which requeues its unacknowledged messages.
func (c *connection) closeChannel() error {
	_, err := c.call(wire.Close{Code: 200}.Append(nil, channel, wire.ChannelClose), wire.ChannelCloseOK)
	return err
}

// tryCall sends a request that the broker may refuse by closing the channel, and reopens the
// channel in that case. The channel must not hold unacknowledged messages, because a refusal would
// requeue them.
func (c *connection) tryCall(request []byte, reply wire.Method) (wire.Frame, error) {
	f, err := c.call(request, reply)
	if c.channelErr != nil {
		if err := c.reopen(); err != nil {
			return nil, err
		}
	}
	return f, err
}

// queueState holds a queue's ready message count and consumer count.
type queueState struct {
	ready, consumers int
}

// state returns a queue's message and consumer counts, using a passive declare. It fails with AMQP
// code 404 if the queue doesn't exist.
func (c *connection) state(queue string) (s queueState, err error) {
	reply, err := c.tryCall(wire.AppendPassiveQueue(nil, channel, queue), wire.QueueDeclareOK)
	if err == nil {
		s.ready, s.consumers, err = wire.ParseQueueCounts(reply.Payload())
	}
	return s, err
}

// length returns the number of ready messages in a queue, and needs read permission for it. A
// quorum queue with a slow leader wrongly reports zero messages, so length double-checks a zero by
// fetching a message and requeueing it.
func (c *connection) length(queue string) (int, error) {
	if s, err := c.state(queue); err != nil || s.ready > 0 {
		return s.ready, err
	}
	reply, err := c.call(wire.AppendGet(nil, channel, queue), wire.BasicGetOK, wire.BasicGetEmpty)
	if err != nil || reply.Method() == wire.BasicGetEmpty {
		return 0, err
	}
	tag, others, err := wire.ParseGetOK(reply.Payload())
	if err != nil {
		return 0, err
	}
	return others + 1, c.send(wire.Ack{Tag: tag, Requeue: true}.Append(nil, channel, wire.BasicNack))
}
