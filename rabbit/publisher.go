package rabbit

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// settleStep bounds the time for one request to the broker and its answer.
	settleStep = 10 * time.Second
	// settleQueue begins the names of the queues that keep settlements of one lock apart.
	settleQueue = "fencerider.settle."
	// askFirst and askMax are the shortest and the longest pause between two questions for a queue.
	askFirst = 5 * time.Millisecond
	askMax   = time.Second
	// askTime bounds the wait for a queue in one settlement. The sidecar that has sent the message
	// first may still get the broker's answer. It can end the commit only while nobody settles it.
	askTime = 2 * time.Second
)

// The channels of a publisher.
const (
	publishChannel = 1
	askChannel     = 2
	probeChannel   = 3
)

// errStillThere says that a message may still arrive from an earlier connection.
var errStillThere = &fence.WaitError{For: fence.ForConnection}

// errBlocked says that the broker is short of memory or disk.
var errBlocked = &fence.WaitError{For: fence.ForAlarm}

// publisher is a connection on which the effector publishes.
type publisher struct {
	conn net.Conn
	r    *bufio.Reader
	log  *zap.Logger
	// limit is the largest frame size that the publisher asks for, frameMax the size that was agreed
	// on.
	limit    int
	frameMax int
	// asks is set while askChannel is open, excludes when the publisher has asked for the queue of its lock.
	asks, excludes bool
	// ended is set when the broker has closed the connection.
	ended bool
}

// newPublisher returns a publisher that has not logged in yet.
func newPublisher(nc net.Conn) *publisher {
	return &publisher{conn: nc, r: bufio.NewReaderSize(nc, 64<<10), log: zap.NewNop(), limit: initialFrame, frameMax: initialFrame}
}

// refusedError says that the broker has closed a channel or the connection instead of answering.
type refusedError struct{ close wire.Close }

func (e *refusedError) Error() string { return fmt.Sprintf("the broker refused: %d", e.close.Code) }

// vhostGone reports whether an error says that the virtual host of a message does not exist. The broker
// uses the same code for a user that may not enter the virtual host, so vhostGone reads the text, too.
func vhostGone(err error) bool {
	e, ok := errors.AsType[*refusedError](err)
	return ok && e.close.Code == notAllowed && strings.HasSuffix(e.close.Text, "not found")
}

// connect logs in to a virtual host of a broker that takes messages, and opens a channel in confirm mode.
func (e *Effector) connect(ctx context.Context, vhost string) (*publisher, error) {
	nc, r, err := e.up.dial(ctx)
	if err != nil {
		return nil, err
	}
	p := newPublisher(nc)
	p.r, p.log = r, e.opts.Logger
	uri := e.up.uri
	uri.Vhost = vhost
	if err = p.login(uri); err == nil {
		err = p.probeAlarm()
	}
	if err == nil {
		err = p.openChannel()
	}
	if err != nil {
		p.end(false)
		return nil, err
	}
	return p, nil
}

// end closes the connection. An orderly end waits until the broker has deleted the exclusive queues
// of the connection. Otherwise the connection is reset, so that no message arrives later.
func (p *publisher) end(orderly bool) {
	switch {
	case p.ended:
		_ = p.conn.Close()
		return
	case !orderly:
		reset(p.conn)
		return
	}
	_ = p.conn.SetDeadline(time.Now().Add(linger))
	if _, err := p.conn.Write(wire.Close{Code: 200, Text: "settled"}.Append(nil, 0, wire.ConnectionClose)); err == nil {
		_, _ = p.expect(wire.ConnectionCloseOK)
	}
	_ = p.conn.Close()
}

// login is the client's side of the handshake after the protocol header.
func (p *publisher) login(uri amqp091.URI) error {
	_ = p.conn.SetDeadline(time.Now().Add(settleStep))
	if _, err := p.expect(wire.ConnectionStart); err != nil {
		return err
	}
	properties, _, err := wire.WithCapability(nil, "connection.blocked")
	if err != nil {
		return err
	}
	login := wire.StartOK{Properties: properties, Mechanism: "PLAIN", Response: wire.Plain(uri.Username, uri.Password), Locale: "en_US"}
	if _, err := p.conn.Write(login.Append(nil)); err != nil {
		return err
	}
	f, err := p.expect(wire.ConnectionTune)
	if err != nil {
		return err
	}
	tune, err := wire.ParseTune(f.Payload())
	if err != nil {
		return err
	}
	tune.Heartbeat = brokerHeartbeat
	if tune.FrameMax == 0 || int64(tune.FrameMax) > int64(p.limit) {
		tune.FrameMax = uint32(p.limit)
	}
	p.frameMax = int(tune.FrameMax)
	out := tune.Append(nil, wire.ConnectionTuneOK)
	out = wire.AppendMethod(out, 0, wire.ConnectionOpen, append(wire.AppendShort(nil, uri.Vhost), 0, 0))
	if _, err := p.conn.Write(out); err != nil {
		return err
	}
	_, err = p.expect(wire.ConnectionOpenOK)
	return err
}

// probeAlarm has a broker that is short of memory or disk block the connection, so that the next request
// fails with [errBlocked]. The broker tells only publishers of an alarm. So probeAlarm begins a message
// and never sends its body: that needs no right and publishes nothing.
func (p *publisher) probeAlarm() error {
	out := wire.AppendMethod(nil, probeChannel, wire.ChannelOpen, []byte{0})
	if _, err := p.conn.Write(out); err != nil {
		return err
	}
	if _, err := p.expect(wire.ChannelOpenOK); err != nil {
		return err
	}
	out = new(publish).Append(nil, probeChannel)
	_, err := p.conn.Write(wire.Header{BodySize: 1, Properties: []byte{0, 0}}.Append(out, probeChannel))
	return err
}

// openChannel opens the channel for messages, in confirm mode.
func (p *publisher) openChannel() error {
	out := wire.AppendMethod(nil, publishChannel, wire.ChannelOpen, []byte{0})
	out = wire.AppendMethod(out, publishChannel, wire.ConfirmSelect, []byte{0})
	if _, err := p.conn.Write(out); err != nil {
		return err
	}
	if _, err := p.expect(wire.ChannelOpenOK); err != nil {
		return err
	}
	_, err := p.expect(wire.ConfirmSelectOK)
	return err
}

// next reads the next frame for the publisher. It answers heartbeats.
func (p *publisher) next() (wire.Frame, error) {
	for {
		f, err := wire.ReadFrame(p.r, p.frameMax+wire.Overhead)
		if err != nil {
			return nil, err
		}
		switch {
		case f.Type() == wire.FrameHeartbeat:
			if _, err := p.conn.Write(wire.Heartbeat); err != nil {
				return nil, err
			}
		case f.Method() == wire.ConnectionBlocked:
			return nil, errBlocked
		default:
			return f, nil
		}
	}
}

// expect reads the next method, which must be the given one.
func (p *publisher) expect(m wire.Method) (wire.Frame, error) {
	f, err := p.next()
	switch {
	case err != nil:
		return nil, err
	case f.Method() == m:
		return f, nil
	case f.Method() == wire.ConnectionClose, f.Method() == wire.ChannelClose:
		c, err := wire.ParseClose(f.Payload())
		if err != nil {
			return nil, err
		}
		return nil, &refusedError{c}
	}
	return nil, errors.New("the broker answered with something unexpected")
}

// ask sends one queue.declare, and returns the code with which the broker refuses it. The code is
// zero when the broker accepts it.
func (p *publisher) ask(declare []byte) (uint16, error) {
	var out []byte
	if !p.asks {
		out = wire.AppendMethod(nil, askChannel, wire.ChannelOpen, []byte{0})
	}
	if _, err := p.conn.Write(append(out, declare...)); err != nil {
		return 0, err
	}
	if !p.asks {
		if _, err := p.expect(wire.ChannelOpenOK); err != nil {
			return 0, err
		}
		p.asks = true
	}
	_, err := p.expect(wire.QueueDeclareOK)
	refused, ok := errors.AsType[*refusedError](err)
	if !ok {
		return 0, err
	}
	p.asks = false
	_, err = p.conn.Write(wire.AppendMethod(nil, askChannel, wire.ChannelCloseOK, nil))
	return refused.close.Code, err
}

// askUntil repeats a queue.declare while the broker answers that another connection has the queue.
// It returns the last code.
func (p *publisher) askUntil(ctx context.Context, declare []byte) (uint16, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	for pause := askFirst; ; pause = min(2*pause, askMax) {
		_ = p.conn.SetDeadline(deadlineOf(ctx))
		code, err := p.ask(declare)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			// For a queue of a node that is down, the broker takes a minute to answer.
			return 0, errStillThere
		}
		if err != nil || code != resourceLocked {
			return code, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return 0, errStillThere
		}
	}
}

// exclude declares the exclusive queue that stands for the settlement of one lock. It waits until
// no other connection has the queue, and then no other connection gets it as long as the broker
// knows this one. So a message of an earlier settlement that was given up cannot arrive between the
// messages of this one.
func (p *publisher) exclude(ctx context.Context, lockKey string) error {
	if p.excludes {
		return nil
	}
	p.excludes = true
	queue := settleQueue + lockKey[strings.LastIndexByte(lockKey, ':')+1:]
	code, err := p.askUntil(ctx, wire.AppendExclusiveQueue(nil, askChannel, queue))
	if code != 0 {
		p.log.Warn("the sidecar cannot declare a queue, so two settlements of one lock are not kept apart: "+QueueRefusal(code), zap.Uint16("reply_code", code))
	}
	return err
}

// awaitGone waits until a presence queue is gone. From then on, no message arrives from the
// connection that had declared it.
func (p *publisher) awaitGone(ctx context.Context, queue string) error {
	if queue == noPresence {
		return errStillThere
	}
	code, err := p.askUntil(ctx, wire.AppendPassiveQueue(nil, askChannel, queue))
	if err == nil && code != amqp091.NotFound {
		// The broker has refused the question.
		return errStillThere
	}
	return err
}

// deadlineOf returns the latest end of one request to the broker and its answer.
func deadlineOf(ctx context.Context) time.Time {
	deadline := time.Now().Add(settleStep)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	return deadline
}
