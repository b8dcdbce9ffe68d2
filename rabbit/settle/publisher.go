package settle

import (
	"bufio"
	"context"
	"errors"
	"net"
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

// The AMQP channel numbers that a publisher uses.
const (
	publishChannel = 1
	declareChannel = 2
	probeChannel   = 3
)

// publisher is a broker connection on which a [Replayer] or a [Republisher] publishes messages.
type publisher struct {
	upstream.Client
	log *zap.Logger
	// declareChannelOpen is set while declareChannel is open. hasSettleQueue is set once the
	// publisher has tried to declare the exclusive queue that lets only one connection at a time
	// replay a lock's messages.
	declareChannelOpen, hasSettleQueue bool
	// ended is set when the broker has closed the connection.
	ended bool
	// cause explains why the most recently quarantined message couldn't be delivered.
	cause string
}

// quarantine records why a message can't be delivered, and returns OutcomeQuarantined.
func (p *publisher) quarantine(cause string) leaseclient.Outcome {
	p.cause = cause
	return leaseclient.OutcomeQuarantined
}

// causeOfClose explains why the broker closed the channel after a publish.
func causeOfClose(f wire.Frame) string {
	switch cl, err := wire.ParseClose(f.Payload()); {
	case err == nil && cl.Code == amqp091.NotFound:
		return "its exchange does not exist"
	case err == nil && cl.Code == amqp091.AccessRefused:
		return "the sidecar's user may not publish to its exchange"
	}
	return "RabbitMQ refuses its size or a property, such as user-id"
}

// vhostGone reports whether err means that the virtual host doesn't exist. RabbitMQ uses the same
// reply code when the user lacks access to the virtual host, so vhostGone also checks the reply
// text.
func vhostGone(err error) bool {
	e, ok := errors.AsType[*upstream.RefusedError](err)
	return ok && e.Code == amqp091.NotAllowed && strings.HasSuffix(e.Text, "not found")
}

// connect returns a publisher that is ready to publish in a virtual host.
func (e *Replayer) connect(ctx context.Context, vhost string) (*publisher, error) {
	nc, r, err := e.up.Dial(ctx)
	if err != nil {
		return nil, err
	}
	p := newPublisher(nc, r)
	p.log = e.opts.Logger
	if err := p.open(e.up.URI, vhost); err != nil {
		p.end(false)
		return nil, err
	}
	return p, nil
}

func newPublisher(nc net.Conn, r *bufio.Reader) *publisher {
	return &publisher{Client: upstream.Client{Conn: nc, Reader: r, FrameMax: upstream.InitialFrameMax}}
}

// open logs in to a virtual host, checks that the broker has no memory or disk alarm, and opens a
// channel in confirm mode.
func (p *publisher) open(uri amqp091.URI, vhost string) error {
	uri.Vhost = vhost
	if err := p.Login(uri); err != nil {
		return err
	}
	if err := p.probeAlarm(); err != nil {
		return err
	}
	return p.OpenChannel(publishChannel)
}

// TryLogin reports whether the broker refuses the credentials that settlement uses. If err is
// non-nil, the check was inconclusive.
func (e *Replayer) TryLogin(ctx context.Context) (refused bool, err error) {
	nc, r, err := e.up.Dial(ctx)
	if err != nil {
		return false, err
	}
	defer context.AfterFunc(ctx, func() { upstream.Reset(nc) })()
	p := newPublisher(nc, r)
	err = p.Login(e.up.URI)
	p.end(err == nil)
	if closed, ok := errors.AsType[*upstream.RefusedError](err); ok {
		return closed.Code == amqp091.AccessRefused, nil // ignore other codes, since workers may use a different virtual host
	}
	return false, err
}

// end closes the connection. If orderly is set, it performs the close handshake, which waits until
// the broker has deleted the connection's exclusive queues. Otherwise it resets the TCP connection,
// so that no buffered message can arrive later.
func (p *publisher) end(orderly bool) {
	switch {
	case p.ended:
		_ = p.Close()
		return
	case !orderly:
		upstream.Reset(p.Conn)
		return
	}
	_ = p.SetDeadline(time.Now().Add(closeTimeout))
	if _, err := p.Write(wire.Close{Code: 200, Text: "settled"}.Append(nil, 0, wire.ConnectionClose)); err == nil {
		_, _ = p.Expect(wire.ConnectionCloseOK)
	}
	_ = p.Close()
}

// probeAlarm makes the broker block this connection if there is a memory or disk alarm, so that the
// next request fails. RabbitMQ reports an alarm only to connections that publish. probeAlarm
// therefore starts a publish but never sends its body, which needs no permission and publishes
// nothing.
func (p *publisher) probeAlarm() error {
	out := wire.AppendMethod(nil, probeChannel, wire.ChannelOpen, []byte{0})
	if _, err := p.Write(out); err != nil {
		return err
	}
	if _, err := p.Expect(wire.ChannelOpenOK); err != nil {
		return err
	}
	out = new(wire.Publish).Append(nil, probeChannel)
	_, err := p.Write(wire.Header{BodySize: 1, Properties: []byte{0, 0}}.Append(out, probeChannel))
	return err
}

// deadlineOf returns the deadline for one request to the broker and its reply.
func deadlineOf(ctx context.Context) time.Time {
	deadline := time.Now().Add(upstream.RequestTimeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	return deadline
}

const (
	// closeTimeout limits the wait for connection.close-ok.
	closeTimeout = 2 * time.Second
	// maxNacks is how many times settlement tries to publish a message that the broker nacks. The
	// limit is low because the exchange's other queues may receive a copy on every attempt.
	maxNacks = 3
	// nackPause is the delay before a nacked message is published again.
	nackPause = 500 * time.Millisecond
)

// errNacked means that the broker answered a publish with basic.nack.
var errNacked = errors.New("RabbitMQ nacked the message")

// deliver publishes a message, retrying after a nack, and returns the outcome of its commit. An
// undeliverable message is quarantined, because settlement has no worker to report the failure to.
func (p *publisher) deliver(ctx context.Context, claim fence.Claim, m *Message, props []byte) (leaseclient.Outcome, error) {
	for n := 1; ; n++ {
		if claim.Late() {
			return "", fence.ErrClaimLate
		}
		if o, err := p.publish(ctx, m, props); !errors.Is(err, errNacked) {
			return o, err
		}
		if n == maxNacks {
			return p.quarantine("a queue rejects it, as a full one does"), nil
		}
		if !retry.Sleep(ctx, nackPause) {
			return "", ctx.Err()
		}
	}
}

// publish sends one message and waits for its confirm. After an error other than errNacked, it is
// unknown whether the message arrived.
func (p *publisher) publish(ctx context.Context, m *Message, props []byte) (leaseclient.Outcome, error) {
	_ = p.SetDeadline(deadlineOf(ctx))
	msg := *m
	// Set mandatory so that the broker returns an unroutable message, which is then quarantined
	// instead of being silently dropped.
	msg.Mandatory, msg.Immediate = true, false
	if len(props)+wire.HeaderSize+wire.Overhead > p.FrameMax {
		return p.quarantine("its headers do not fit into a frame"), nil
	}
	if _, err := p.Write(msg.AppendTo(nil, publishChannel, props, p.FrameMax)); err != nil {
		return "", err
	}
	outcome := leaseclient.OutcomeConfirmed
	for {
		f, err := p.Next()
		if err != nil {
			return "", err
		}
		switch f.Method() {
		case wire.BasicReturn:
			outcome = p.quarantine("no queue is bound for its routing key")
		case wire.BasicAck:
			return outcome, nil
		case wire.BasicNack:
			return "", errNacked
		case wire.ChannelClose:
			if _, err := p.Write(wire.AppendMethod(nil, publishChannel, wire.ChannelCloseOK, nil)); err != nil {
				return "", err
			}
			return p.quarantine(causeOfClose(f)), p.OpenChannel(publishChannel)
		case wire.ConnectionClose:
			cl, err := wire.ParseClose(f.Payload())
			if err != nil {
				return "", err
			}
			_, _ = p.Write(wire.AppendMethod(nil, 0, wire.ConnectionCloseOK, nil))
			p.ended = true
			if cl.Method == wire.BasicPublish {
				// Quarantine the message, because the broker would close the connection on every
				// retry.
				p.log.Warn("RabbitMQ closed the connection when settlement republished a message; the message will be quarantined",
					zap.Uint16("reply_code", cl.Code))
				return p.quarantine("RabbitMQ closes the connection because of it"), nil
			}
			return "", errors.New("RabbitMQ closed the connection before confirming the message")
		}
	}
}
