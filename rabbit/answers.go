package rabbit

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// rejections is how often settlement publishes a message that the broker rejects. Other queues of
	// the exchange may get a copy each time.
	rejections = 3
	// rejectionPause is the pause between two of these attempts.
	rejectionPause = 500 * time.Millisecond
)

// deliver publishes a message until the broker has decided about it, and returns the outcome of its
// commit. No worker hears the broker's answer here, so a message that cannot be delivered is set
// aside.
func (p *publisher) deliver(ctx context.Context, m *publish, props []byte) (leaseclient.Outcome, error) {
	for n := 1; ; n++ {
		a, err := p.publish(ctx, m, props)
		switch {
		case err != nil:
			return "", err
		case a == session.Taken:
			return leaseclient.OutcomeConfirmed, nil
		case a != session.Rejected || n == rejections:
			return leaseclient.OutcomeQuarantined, nil
		}
		select {
		case <-time.After(rejectionPause):
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// publish sends one message and waits for the broker's answer. After an error there was no answer,
// and the message may have arrived or not.
func (p *publisher) publish(ctx context.Context, m *publish, props []byte) (session.Answer, error) {
	_ = p.conn.SetDeadline(deadlineOf(ctx))
	msg := *m
	// With mandatory, the broker reports a message that it cannot route. The message is then set aside
	// and not lost.
	msg.Mandatory, msg.Immediate = true, false
	if len(props)+wire.HeaderSize+wire.Overhead > p.frameMax {
		return session.Refused, nil
	}
	if _, err := p.conn.Write(msg.appendTo(nil, publishChannel, props, p.frameMax)); err != nil {
		return 0, err
	}
	word := session.Taken
	for {
		f, err := p.next()
		if err != nil {
			return 0, err
		}
		switch f.Method() {
		case wire.BasicReturn:
			word = session.Unroutable
		case wire.BasicAck:
			return word, nil
		case wire.BasicNack:
			return session.Rejected, nil
		case wire.ChannelClose:
			if _, err := p.conn.Write(wire.AppendMethod(nil, publishChannel, wire.ChannelCloseOK, nil)); err != nil {
				return 0, err
			}
			return session.Refused, p.openChannel()
		case wire.ConnectionClose:
			cl, err := wire.ParseClose(f.Payload())
			if err != nil {
				return 0, err
			}
			_, _ = p.conn.Write(wire.AppendMethod(nil, 0, wire.ConnectionCloseOK, nil))
			if p.ended = true; cl.Method == wire.BasicPublish {
				// The broker would close the connection each time that it gets this message.
				p.log.Warn("RabbitMQ closed the connection over a message", zap.Uint16("reply_code", cl.Code))
				return session.Refused, nil
			}
			return 0, errors.New("the broker closed the connection")
		}
	}
}
