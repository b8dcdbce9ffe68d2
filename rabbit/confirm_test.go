package rabbit

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// confirming drives the two numberings of confirms without a broker. It plays the forwarder and the
// broker, and reads what the worker gets.
type confirming struct {
	t    *testing.T
	c    *conn
	gate *fencetest.Gate
	n    int
	// sent has, by channel, the worker's latest tag, and heard the tags that were confirmed.
	sent  map[uint16]uint64
	heard map[uint16]map[uint64]bool
	// confirms has the channels whose worker has asked for confirms.
	confirms map[uint16]bool
}

func newConfirming(t *testing.T) *confirming {
	t.Helper()
	near, far := net.Pipe()
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	f := &confirming{t: t, gate: &fencetest.Gate{}, sent: map[uint16]uint64{}, heard: map[uint16]map[uint64]bool{}, confirms: map[uint16]bool{}}
	nothing := func(int, int) {}
	f.c = newConn(&Server{opts: Options{Gate: f.gate, Logger: zap.NewNop(), OnBytes: nothing, OnResult: func(fence.WriteResult) {}}}, near)
	f.c.frameMax, f.c.upFrameMax = 8192, 8192
	t.Cleanup(f.c.cancel)
	return f
}

// publish sends a message as the decider and the forwarder do.
func (f *confirming) publish(id uint16, fenced, confirm bool) {
	ch := f.c.channels[id]
	if ch == nil || ch.Ended() {
		ch = new(Server).newChannel(f.c.session.Open(id))
		f.c.channels[id] = ch
		f.sent[id], f.heard[id], f.confirms[id] = 0, map[uint64]bool{}, false
	}
	m := &session.Message{}
	if confirm && !f.confirms[id] {
		f.confirms[id] = true
		ch.SelectConfirms()
		f.c.place(outbound{Outbound: session.Outbound{Channel: ch.Channel, Step: session.SelectsConfirms}, channel: id}, nil, nil)
	}
	f.n++
	if fenced {
		as, err := f.gate.Begin(context.Background(), fencetest.Ref("x", 1), []leaseclient.Commit{{ID: fmt.Sprint(f.n)}})
		if err != nil {
			f.t.Fatal(err)
		}
		m.Accepted = as[0]
	}
	if _, err := f.c.session.Publish(id, m, session.Admitted); err != nil {
		f.t.Fatal(err)
	}
	if m.Tag != 0 {
		f.sent[id] = m.Tag
	}
	o := session.Outbound{Channel: ch.Channel, Message: m}
	f.c.place(outbound{Outbound: o, channel: id}, nil, nil)
	f.c.handOver()
}

// listen reads the frames that the worker has got since the last call.
func (f *confirming) listen() {
	f.c.clientWriter.mu.Lock()
	var told bytes.Buffer
	for _, b := range f.c.clientWriter.queue {
		told.Write(b)
	}
	f.c.clientWriter.queue, f.c.clientWriter.size = nil, 0
	f.c.clientWriter.mu.Unlock()
	r := bufio.NewReader(&told)
	for {
		fr, err := wire.ReadFrame(r, 1<<20)
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			f.t.Fatal(err)
		}
		if m := fr.Method(); m != wire.BasicAck && m != wire.BasicNack {
			continue
		}
		tag, multiple, err := wire.ParseAck(fr.Payload())
		id := fr.Channel()
		switch {
		case err != nil || multiple || tag == 0 || tag > f.sent[id]:
			f.t.Fatalf("channel %d hears of %d (multiple %v, %v), and has sent %d", id, tag, multiple, err, f.sent[id])
		case f.heard[id][tag]:
			f.t.Fatalf("channel %d hears twice of %d", id, tag)
		}
		f.heard[id][tag] = true
	}
}

// frame returns a basic.ack or basic.nack of the broker.
func frame(m wire.Method, id uint16, tag uint64, multiple bool) wire.Frame {
	args := append(binary.BigEndian.AppendUint64(nil, tag), 0)
	if multiple {
		args[8] = 1
	}
	return wire.AppendMethod(nil, id, m, args)
}

// FuzzConfirms has workers publish and a broker answer in any order. Every accepted message must be
// ended or abandoned exactly once. A worker must get at most one answer for each of its tags, and
// none for other tags. No message may stay in a list.
func FuzzConfirms(f *testing.F) {
	f.Add([]byte{0x03, 0x03, 0x03, 0x40, 0x01, 0x60, 0x00})
	f.Add([]byte{0x01, 0x00, 0x05, 0x07, 0x50, 0x02, 0x80, 0x00, 0x07, 0x61, 0x00})
	f.Add([]byte{0x03, 0x03, 0xc0, 0x00, 0x03, 0x70, 0x00, 0x40, 0x09})
	f.Fuzz(func(t *testing.T, in []byte) {
		s := newConfirming(t)
		for len(in) > 0 {
			op, rest := in[0], in[1:]
			id := uint16(op>>2&3) + 1
			arg := byte(0)
			if op >= 0x40 {
				if len(rest) == 0 {
					break
				}
				arg, rest = rest[0], rest[1:]
			}
			in = rest
			switch op & 0xf0 {
			case 0x00, 0x10, 0x20, 0x30:
				s.publish(id, op&1 != 0, op&2 != 0)
			case 0x40, 0x50:
				s.c.decided(id, frame(wire.BasicAck, id, uint64(arg), false))
			case 0x60:
				s.c.decided(id, frame(wire.BasicAck, id, uint64(arg), true))
			case 0x70:
				s.c.decided(id, frame(wire.BasicNack, id, uint64(arg), arg&1 != 0))
			case 0x80, 0x90:
				s.c.decided(id, wire.Close{Code: 404, Text: "NOT_FOUND - no exchange ''", Method: wire.BasicPublish}.Append(nil, id, wire.ChannelClose))
			case 0xa0, 0xb0:
				s.c.decided(id, wire.AppendMethod(nil, id, wire.ChannelCloseOK, nil))
			case 0xc0:
				s.c.decided(id, frame(wire.BasicAck, id, 1<<63|uint64(arg), true))
			default:
				s.c.brokerLeaves()
			}
			s.listen()
		}
		s.c.abandonAll()
		s.listen()
		if missing, twice := s.gate.Open(); len(missing) > 0 || len(twice) > 0 {
			t.Fatalf("never given back %v, twice %v", missing, twice)
		}
		if n := s.c.unconfirmed.Load(); n != 0 {
			t.Fatalf("%d messages count as unconfirmed", n)
		}
	})
}
