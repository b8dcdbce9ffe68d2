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
	"net/url"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// confirming drives the two numberings of confirms without a broker. It is the host of a loop, plays the
// broker, and reads what the worker gets.
type confirming struct {
	t *testing.T
	host
	l    *loop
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
	s, err := New(withLimits(t, Options{Upstream: &url.URL{Scheme: "amqp", Host: "broker"}, Gate: f.gate, Leases: &fencetest.Leases{}}))
	must(t, err)
	f.l = newLoop(t.Context(), &connParams{server: s, opts: &s.opts, log: s.opts.Logger, frameMax: 8192, upFrameMax: 8192}, f, &intake{conn: near}, newClientWriter(near, nil))
	return f
}

func (f *confirming) now() time.Time    { return time.Time{} }
func (f *confirming) write(brokerWrite) { f.l.onWritten(nil) }

// says gives the loop a frame of the broker.
func (f *confirming) says(frame wire.Frame) { f.l.onFrames([]wire.Frame{frame}) }

// publish has the loop execute a publish.
func (f *confirming) publish(id uint16, fenced, confirm bool) {
	if ch := f.l.session.Channel(id); ch == nil || ch.Ended() {
		f.l.session.Open(id)
		f.sent[id], f.heard[id], f.confirms[id] = 0, map[uint64]bool{}, false
	}
	adm := &admission{needsNoLease: !fenced}
	if confirm && !f.confirms[id] {
		f.confirms[id] = true
		f.l.execute(command{channel: id, method: wire.ConfirmSelect}, nil)
	}
	f.n++
	if fenced {
		as, err := f.gate.Begin(context.Background(), fencetest.Ref("x", 1), []leaseclient.Commit{{ID: fmt.Sprint(f.n)}})
		require.NoError(f.t, err)
		adm.accepted = as[0]
	}
	if f.confirms[id] {
		f.sent[id]++
	}
	props, err := wire.ParseProperties([]byte{0, 0})
	must(f.t, err)
	f.l.execute(command{channel: id, method: wire.BasicPublish, publish: &settle.Message{Props: props}}, adm)
	f.l.forward()
}

// listen reads the frames that the worker has got since the last call.
func (f *confirming) listen() {
	f.l.toWorker.mu.Lock()
	var told bytes.Buffer
	for _, b := range f.l.toWorker.queue {
		told.Write(b)
	}
	f.l.toWorker.queue, f.l.toWorker.size = nil, 0
	f.l.toWorker.mu.Unlock()
	r := bufio.NewReader(&told)
	for {
		fr, err := wire.ReadFrame(r, 1<<20)
		if errors.Is(err, io.EOF) {
			return
		}
		require.NoError(f.t, err)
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
				s.says(frame(wire.BasicAck, id, uint64(arg), false))
			case 0x60:
				s.says(frame(wire.BasicAck, id, uint64(arg), true))
			case 0x70:
				s.says(frame(wire.BasicNack, id, uint64(arg), arg&1 != 0))
			case 0x80, 0x90:
				s.says(wire.Close{Code: 404, Text: "NOT_FOUND - no exchange ''", Method: wire.BasicPublish}.Append(nil, id, wire.ChannelClose))
			case 0xa0, 0xb0:
				s.says(wire.AppendMethod(nil, id, wire.ChannelCloseOK, nil))
			case 0xc0:
				s.says(frame(wire.BasicAck, id, 1<<63|uint64(arg), true))
			default:
				s.says(wire.Close{}.Append(nil, 0, wire.ConnectionClose))
			}
			s.listen()
		}
		s.l.end()
		s.listen()
		if missing, twice := s.gate.Open(); len(missing) > 0 || len(twice) > 0 {
			t.Fatalf("never given back %v, twice %v", missing, twice)
		}
		if n := s.l.session.Unconfirmed(); n != 0 {
			t.Fatalf("%d messages count as unconfirmed", n)
		}
	})
}

func TestConfirmsAndMessagesKeepTheirOrder(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	const n = 500
	var ds []*amqp091.DeferredConfirmation
	for i := range n {
		d, err := s.deferred(ch, fmt.Sprint(i))()
		require.NoError(t, err)
		ds = append(ds, d)
	}
	for i, d := range ds {
		if ok, err := d.WaitContext(t.Context()); err != nil || !ok || d.DeliveryTag != uint64(i+1) {
			t.Fatalf("confirm %d: %v %v", i, ok, err)
		}
	}
	got := s.await(n)
	for i, m := range got {
		if string(m.Body) != fmt.Sprint(i) {
			t.Fatalf("message %d is %s", i, m.Body)
		}
	}
	s.requireCommitsEnded()
	if b := len(s.gate.Begun()); b >= n {
		t.Errorf("%d begins for %d messages: nothing was batched", b, n)
	}
}
