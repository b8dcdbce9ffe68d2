package rabbit

import (
	"bytes"
	"testing"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// This file has recorded answers of RabbitMQ 4 that RabbitMQ 3.10 does not give.

// A message that exceeds the broker's own limit closes its channel, after the broker has read all
// of it. From 4.0 on the limit is 16 MiB, and it may be set lower. The message was refused, so
// there is nothing to settle.
func TestMessageOverTheBrokersLimit(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{})
	w, b := s.starts()
	w.put(openFrame(1), openFrame(2), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	w.put(publishFrames(1, "", "q", bytes.Repeat([]byte("x"), 100_000)))
	b.until(wire.BasicPublish)
	large := s.begun(1)
	const text = "PRECONDITION_FAILED - message size 100000 is larger than configured max size 65536"
	b.put(wire.Close{Code: 406, Text: text, Method: wire.BasicPublish}.Append(nil, 1, wire.ChannelClose))
	refusal(t, w.until(wire.ChannelClose), 406, text)
	w.put(closeOKFrame(1))
	b.until(wire.ChannelCloseOK)
	if o := s.outcome(large); o != leaseclient.OutcomeRefused || len(s.gate.Abandoned()) != 0 {
		t.Errorf("ended as %s, %d abandoned", o, len(s.gate.Abandoned()))
	}
	// The other channel lives on.
	w.put(selectFrame(2), publishFrames(2, "", "q", []byte("small")))
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 2, 1))
	w.until(wire.BasicAck)
}

// From 4.1 on RabbitMQ accepts no frame size below 8,192, so that is the least that it offers.
func TestFrameSizeMayBeTheMinimumOfNewerBrokers(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{frameMax: 8192})
	w, b := s.starts()
	w.put(openFrame(1), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	body := bytes.Repeat([]byte("x"), 20_000)
	p := &settle.Message{Raw: []byte{0, 0}, Body: body}
	p.RoutingKey = "q"
	w.put(p.AppendTo(nil, 1, p.Raw, 8192))
	b.until(wire.BasicPublish)
	if f := b.next(); len(f) > 8192 || f.Type() != wire.FrameHeader {
		t.Fatalf("a header of %d bytes", len(f))
	}
	for got := 0; got < len(body); {
		f := b.next()
		if len(f) > 8192 || f.Type() != wire.FrameBody {
			t.Fatalf("a frame of %d bytes", len(f))
		}
		got += len(f.Payload())
	}
	b.put(wire.AppendAck(nil, 1, 1))
	w.until(wire.BasicAck)
	if o := s.outcome(s.begun(1)); o != leaseclient.OutcomeConfirmed {
		t.Errorf("ended as %s", o)
	}
}
