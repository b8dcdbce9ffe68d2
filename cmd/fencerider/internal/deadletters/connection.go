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
	replyTimeout  = 30 * time.Second
	frameMax      = 128 << 10
	maxProperties = 16 << 20
	// channel is the only one of a connection.
	channel = 1
)

// connection has one channel in confirm mode. Its methods are for one goroutine.
type connection struct {
	client upstream.Client
	// connErr is why the connection can no longer be used, and refused is why the broker has closed
	// the channel. With either, a request fails at once instead of waiting for a reply.
	connErr, channelErr error
	// published is the sequence number of the channel's latest publish.
	published uint64

	// writing keeps a heartbeat out of another frame.
	writing    sync.Mutex
	stop       context.CancelFunc
	heartbeats sync.WaitGroup
}

// newConnection starts the heartbeats, since one connection is idle while the other waits.
func newConnection(ctx context.Context, client upstream.Client) *connection {
	alive, stop := context.WithCancel(ctx)
	c := &connection{client: client, stop: stop}
	c.heartbeats.Go(func() {
		for ticks := time.Tick(upstream.Heartbeat * time.Second / 2); ; {
			select {
			case <-ticks:
				_ = c.write(wire.Heartbeat) // the next read fails, too
			case <-alive.Done():
				_ = client.Close()
				return
			}
		}
	})
	return c
}

func (c *connection) close() {
	// The broker's reply shows that it has read all acknowledgements.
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

// errIdle means that no frame has begun in time. The connection can still be used.
var errIdle = errors.New("no frame has arrived")

// poll returns the next frame but a heartbeat, or [errIdle] at the deadline.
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
			// RabbitMQ does not split the properties, so their frame can exceed the agreed size.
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
	reason, _ := wire.ParseClose(closing.Payload()) // a malformed reason has the code zero
	return &upstream.RefusedError{Close: reason}
}

// next is [connection.poll] for a frame that must arrive.
func (c *connection) next(deadline time.Time) (wire.Frame, error) {
	f, err := c.poll(deadline)
	if errors.Is(err, errIdle) {
		c.connErr = os.ErrDeadlineExceeded
		return nil, c.connErr
	}
	return f, err
}

// await skips frames up to one of some methods.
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

// reopen opens the channel again if the broker has closed it.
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

// tryCall sends a request that the broker may refuse, on a channel that holds no messages. After a
// refusal, the channel is open again.
func (c *connection) tryCall(request []byte, reply wire.Method) (wire.Frame, error) {
	f, err := c.call(request, reply)
	if c.channelErr != nil {
		if err := c.reopen(); err != nil {
			return nil, err
		}
	}
	return f, err
}

// queueState has the numbers of a queue's waiting messages, and of its consumers.
type queueState struct {
	ready, consumers int
}

// state fails with the code 404 if there is no such queue.
func (c *connection) state(queue string) (s queueState, err error) {
	reply, err := c.tryCall(wire.AppendPassiveQueue(nil, channel, queue), wire.QueueDeclareOK)
	if err == nil {
		s.ready, s.consumers, err = wire.ParseQueueCounts(reply.Payload())
	}
	return s, err
}

// length returns how many messages wait in a queue that the user may read. A quorum queue whose
// leader is slow reports no messages, so it is then asked for one.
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
