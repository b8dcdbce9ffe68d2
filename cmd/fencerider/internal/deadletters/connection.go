package deadletters

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	replyTime = 30 * time.Second
	frameMax  = 128 << 10
	// channel is the only one of a connection.
	channel = 1
)

var errAlarm = errors.New("RabbitMQ is short of memory or disk, and takes no message")

// connection has one channel in confirm mode. Its methods are for one goroutine.
type connection struct {
	upstream.Client
	// writing keeps a heartbeat out of another frame.
	writing sync.Mutex
	close   func()
}

func (l Login) connect(ctx context.Context) (*connection, error) {
	dialing, cancel := context.WithTimeout(ctx, replyTime)
	defer cancel()
	socket, reader, err := l.Broker.Dial(dialing)
	if err != nil {
		return nil, l.Address.Unreachable(ctx, err)
	}
	c, uri := &connection{Client: upstream.Client{Conn: socket, Reader: reader, FrameMax: frameMax}}, l.Broker.URI
	if err = c.Login(uri); err == nil {
		err = c.OpenChannel(channel)
	}
	if err != nil {
		_ = socket.Close()
		switch refusal(err) {
		case 0:
			return nil, l.Address.Unreachable(ctx, err)
		case amqp091.AccessRefused:
			return nil, fmt.Errorf("RabbitMQ does not know the user %s, or the password is wrong%s", uri.Username, diagnose.PasswordFlaw(uri.Password))
		default:
			return nil, fmt.Errorf("there is no virtual host %s, or the user %s may not use it", uri.Vhost, uri.Username)
		}
	}
	// One connection is idle while the other waits, so the heartbeats have a goroutine.
	alive, stop := context.WithCancel(ctx)
	var beating sync.WaitGroup
	beating.Go(func() {
		for ticks := time.Tick(upstream.Heartbeat * time.Second / 2); ; {
			select {
			case <-ticks:
				_ = c.send(wire.Heartbeat) // the next read fails, too
			case <-alive.Done():
				_ = socket.Close()
				return
			}
		}
	})
	c.close = func() {
		// The broker's reply shows that it has read all acknowledgements.
		if c.send(wire.Close{Code: 200}.Append(nil, 0, wire.ConnectionClose)) == nil {
			_, _ = c.await(wire.ConnectionCloseOK)
		}
		stop()
		beating.Wait()
	}
	return c, nil
}

// refusal returns the code with which the broker has closed a channel or the connection, or zero.
func refusal(err error) int {
	if refused, is := errors.AsType[*upstream.RefusedError](err); is {
		return int(refused.Code)
	}
	return 0
}

func (c *connection) send(frames []byte) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	_ = c.SetWriteDeadline(time.Now().Add(replyTime))
	_, err := c.Write(frames)
	return err
}

// next returns the next frame but a heartbeat. If none begins by the deadline, the connection can still be used.
func (c *connection) next(deadline time.Time) (wire.Frame, error) {
	for {
		_ = c.SetReadDeadline(deadline)
		if _, err := c.Reader.Peek(1); err != nil {
			return nil, err
		}
		_ = c.SetReadDeadline(time.Now().Add(replyTime))
		// RabbitMQ does not split the properties, so their frame can exceed the agreed size.
		f, err := wire.ReadFrame(c.Reader, maxProperties)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, net.ErrClosed
		case err != nil:
			return nil, err
		case f.Method() == wire.ConnectionBlocked:
			return nil, errAlarm
		case f.Method() == wire.ConnectionClose, f.Method() == wire.ChannelClose:
			reason, _ := wire.ParseClose(f.Payload()) // a malformed reason has the code zero
			return nil, &upstream.RefusedError{Close: reason}
		case f.Type() != wire.FrameHeartbeat:
			return f, nil
		}
	}
}

const maxProperties = 16 << 20

// await skips frames up to one of some methods.
func (c *connection) await(methods ...wire.Method) (wire.Frame, error) {
	for deadline := time.Now().Add(replyTime); ; {
		if f, err := c.next(deadline); err != nil || slices.Contains(methods, f.Method()) {
			return f, err
		}
	}
}

func (c *connection) ask(request []byte, replies ...wire.Method) (wire.Frame, error) {
	if err := c.send(request); err != nil {
		return nil, err
	}
	return c.await(replies...)
}

// reopen opens the channel again, which the broker has closed.
func (c *connection) reopen() error {
	request := wire.AppendMethod(nil, channel, wire.ChannelCloseOK, nil)
	request = wire.AppendMethod(request, channel, wire.ChannelOpen, []byte{0})
	_, err := c.ask(wire.AppendMethod(request, channel, wire.ConfirmSelect, []byte{0}), wire.ConfirmSelectOK)
	return err
}

// length returns how many messages wait in a queue. The error has the code 404 if there is no such queue.
func (c *connection) length(queue string) (int, error) {
	state, err := c.state(queue)
	return state.waiting, err
}

// queueState has the numbers of a queue's waiting messages, and of its consumers.
type queueState struct {
	waiting, consumers int
}

func (c *connection) state(queue string) (queueState, error) {
	reply, err := c.ask(wire.AppendPassiveQueue(nil, channel, queue), wire.QueueDeclareOK)
	if err != nil {
		return queueState{}, err
	}
	waiting, err := numberAt(reply, 8)
	consumers, _ := numberAt(reply, 4) // it stands behind the other number
	return queueState{waiting: waiting, consumers: consumers}, err
}

// provenLength is [connection.length] for a queue that the user may read. A quorum queue whose leader is slow reports no
// messages, so it is then asked for one.
func (c *connection) provenLength(queue string) (int, error) {
	if n, err := c.length(queue); err != nil || n > 0 {
		return n, err
	}
	reply, err := c.ask(wire.AppendGet(nil, channel, queue), wire.BasicGetOK, wire.BasicGetEmpty)
	if err != nil || reply.Method() == wire.BasicGetEmpty {
		return 0, err
	}
	delivery, parseErr := wire.ParseDelivery(wire.BasicGetOK, reply.Payload())
	others, numberErr := numberAt(reply, 4)
	return others + 1, cmp.Or(parseErr, numberErr, c.send(wire.Ack{Tag: delivery.Tag, Requeue: true}.Append(nil, channel, wire.BasicNack)))
}

// numberAt reads the number of four bytes that begins some bytes before the end of a method.
func numberAt(method wire.Frame, fromEnd int) (int, error) {
	payload := method.Payload()
	if len(payload) < fromEnd {
		return 0, wire.ErrSyntax
	}
	return int(binary.BigEndian.Uint32(payload[len(payload)-fromEnd:])), nil
}
