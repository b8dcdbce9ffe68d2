package session

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

// testLoop plays the loop of a connection with one open channel. It writes a line for each method that goes out.
type testLoop struct {
	*Session
	t     *testing.T
	ch    *Channel
	lines []string
}

// noDeliveries is the consuming side of a worker that only publishes.
type noDeliveries struct{ ch *Channel }

func (d noDeliveries) FromBroker(wire.Frame) Decision { return Decision{Pass: !d.ch.Refused()} }
func (noDeliveries) Drop()                            {}
func (noDeliveries) EndTransaction(bool)              {}

func newTestLoop(t *testing.T) *testLoop {
	o := &testLoop{t: t, Session: New(Rules{
		Refused:    func(wire.Close) func(*Message) bool { return nil },
		Allowed:    func(right string) bool { return right == "proved" },
		Deliveries: func(ch *Channel) Deliveries { return noDeliveries{ch} },
	})}
	o.ch = o.Open(1)
	return o
}

// expect checks the lines since the last check.
func (o *testLoop) expect(why string, want ...string) {
	o.t.Helper()
	require.Equal(o.t, want, o.lines, why)
	o.lines = nil
}

var methodLines = map[wire.Method]string{
	wire.ChannelClose: "close", wire.ChannelCloseOK: "close-ok", wire.BasicReturn: "return", wire.TxCommitOK: "commit-ok",
	wire.BasicAck: "ack", wire.BasicNack: "nack",
}

// write adds a line for each method among some frames.
func (o *testLoop) write(to string, frames []byte) {
	for len(frames) > 0 {
		f := wire.Frame(frames[:wire.Overhead+int(binary.BigEndian.Uint32(frames[3:]))])
		if frames = frames[len(f):]; f.Type() != wire.FrameMethod {
			continue
		}
		line := to + ": " + methodLines[f.Method()]
		if f.Method() == wire.BasicAck || f.Method() == wire.BasicNack {
			tag, _, _ := wire.ParseAck(f.Payload())
			line += fmt.Sprint(" ", tag)
		}
		o.lines = append(o.lines, line)
	}
}

// broker plays frames of the broker, and returns the decision about the last one.
func (o *testLoop) broker(frames ...wire.Frame) (d Decision) {
	o.t.Helper()
	for _, f := range frames {
		var err error
		d, err = o.FromBroker(f)
		require.NoError(o.t, err, "a frame of the broker")
		if d.Pass {
			o.write("worker", f)
		}
		o.write("worker", d.ToWorker)
		o.write("broker", d.ToBroker)
	}
	return d
}

// method returns a frame of channel 1.
func method(m wire.Method, args ...byte) wire.Frame { return wire.AppendMethod(nil, 1, m, args) }

func ack(tag uint64) wire.Frame { return wire.AppendAck(nil, 1, tag) }
func ackUpTo(tag uint64) wire.Frame {
	return wire.Ack{Tag: tag, Multiple: true}.Append(nil, 1, wire.BasicAck)
}

func text(header, value string) []byte { return wire.AppendTextField(nil, header, value) }

// message is a returned message.
type message struct{ headers []byte }

func (m message) header() wire.Frame {
	const hasHeaders = 1 << 13
	p := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(nil, hasHeaders), uint32(len(m.headers)))
	return wire.Header{Properties: append(p, m.headers...)}.Append(nil, 1)
}
