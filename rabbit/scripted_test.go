package rabbit

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/url"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// The scripted broker and worker of this file bring a connection into states that cannot be reached
// with a real broker.

// patience is how long a test waits for something that must happen.
const patience = time.Minute

// peer is one end of a connection, frame by frame.
type peer struct {
	net.Conn
	t      testing.TB
	r      *bufio.Reader
	frames chan wire.Frame
}

// put writes frames.
func (p *peer) put(b ...[]byte) {
	p.t.Helper()
	_, err := p.Write(bytes.Join(b, nil))
	assert.NoError(p.t, err, "write")
}

// reply writes frames, and ignores an error when the test has ended: the connection may end before
// the broker has answered.
func (p *peer) reply(b ...[]byte) {
	if _, err := p.Write(bytes.Join(b, nil)); err != nil && !errors.Is(err, net.ErrClosed) && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
		p.t.Errorf("answer: %v", err)
	}
}

// reads starts to collect frames. It leaves heartbeats out.
func (p *peer) reads(group *sync.WaitGroup, see func(wire.Frame)) *peer {
	group.Go(func() {
		defer close(p.frames)
		for {
			f, err := wire.ReadFrame(p.r, 1<<24)
			if err != nil {
				return
			}
			if f.Type() == wire.FrameHeartbeat {
				continue
			}
			if see != nil {
				see(f)
			}
			p.frames <- f
		}
	})
	return p
}

// next waits for a frame.
func (p *peer) next() wire.Frame {
	p.t.Helper()
	select {
	case f, ok := <-p.frames:
		if !ok {
			p.t.Fatal("the connection ended")
		}
		return f
	case <-time.After(patience):
		p.t.Fatal("no frame came")
	}
	return nil
}

// until reads up to the first frame of a method.
func (p *peer) until(m wire.Method) wire.Frame {
	p.t.Helper()
	for {
		if f := p.next(); f.Method() == m {
			return f
		}
	}
}

// scripted is a proxy between a scripted broker and scripted workers.
type scripted struct {
	t      testing.TB
	gate   *fencetest.Gate
	server *Server
	addr   string
	broker chan *peer
	group  sync.WaitGroup
	// login is the connection.start-ok that the broker has got. It may be read once the handshake has ended.
	login wire.StartOK
}

// script configures a [scripted] proxy.
type script struct {
	gate      *fencetest.Gate
	leases    *fencetest.Leases
	policy    *policy.Policy
	beforeOK  func(c net.Conn)
	deaf      bool
	heartbeat uint16
	// frameMax is the broker's frame size; zero means the usual one.
	frameMax uint32
	// channels is the broker's number of channels; zero means one.
	channels uint16
	// options, if set, changes the options of the proxy.
	options func(*Options)
}

// newScripted starts everything but the worker.
func newScripted(t testing.TB, o script) *scripted {
	t.Helper()
	s := &scripted{t: t, gate: o.gate, broker: make(chan *peer, 1)}
	if s.gate == nil {
		s.gate = &fencetest.Gate{}
	}
	s.gate.Bound = cmp.Or(s.gate.Bound, time.Hour)
	if o.leases == nil {
		o.leases = &fencetest.Leases{Refs: []leaseclient.Ref{fencetest.Ref("x", 5)}}
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s.group.Go(func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		s.greet(&peer{Conn: c, t: t, r: bufio.NewReader(c), frames: make(chan wire.Frame, 10_000)}, o)
	})
	options := withLimits(t, Options{
		Upstream: &url.URL{Scheme: "amqp", Host: ln.Addr().String(), Path: "/"},
		Policy:   func() *policy.Policy { return o.policy }, Leases: o.leases, Gate: s.gate,
	})
	if o.options != nil {
		o.options(&options)
	}
	srv, err := New(options)
	require.NoError(t, err)
	s.server = srv
	front, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s.addr = front.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	s.group.Go(func() {
		assert.NoError(t, srv.Serve(ctx, front), "serve")
	})
	t.Cleanup(func() {
		cancel()
		now, cancelNow := context.WithCancel(context.Background())
		cancelNow()
		_ = srv.Shutdown(now)
		_ = ln.Close()
		select {
		case b := <-s.broker:
			_ = b.Close()
		default:
		}
		s.group.Wait()
	})
	return s
}

// greet is the broker's side of the handshake.
func (s *scripted) greet(b *peer, o script) {
	s.t.Cleanup(func() { _ = b.Close() })
	if _, err := io.ReadFull(b.r, make([]byte, 8)); err != nil {
		return
	}
	start := []byte{0, 9, 0, 0, 0, 0}
	for _, text := range []string{"PLAIN", "en_US"} {
		start = append(start, 0, 0, 0, byte(len(text)))
		start = append(start, text...)
	}
	b.put(wire.AppendMethod(nil, 0, wire.ConnectionStart, start))
	startOK, err := wire.ReadFrame(b.r, 1<<20)
	if err != nil {
		return
	}
	s.login, _ = wire.ParseStartOK(startOK.Payload())
	if o.frameMax == 0 {
		o.frameMax = 131072
	}
	// With one channel there is none for the sidecar, and so no presence queue.
	b.put(wire.Tune{ChannelMax: max(o.channels, 1), FrameMax: o.frameMax, Heartbeat: o.heartbeat}.Append(nil, wire.ConnectionTune))
	for range 2 {
		if _, err := wire.ReadFrame(b.r, 1<<20); err != nil {
			return
		}
	}
	if o.beforeOK != nil {
		o.beforeOK(b)
	}
	b.put(wire.AppendMethod(nil, 0, wire.ConnectionOpenOK, []byte{0}))
	if !o.deaf {
		b.reads(&s.group, func(f wire.Frame) {
			switch {
			case f.Method() == wire.ChannelOpen:
				b.reply(wire.AppendMethod(nil, f.Channel(), wire.ChannelOpenOK, []byte{0, 0, 0, 0}))
			case f.Method() == wire.ConfirmSelect && f.Payload()[4]&1 == 0: // the no-wait bit is not set
				b.reply(wire.AppendMethod(nil, f.Channel(), wire.ConfirmSelectOK, nil))
			}
		})
	}
	s.broker <- b
}

// dial connects a worker and sends the first steps of its handshake, with more
// behind them.
func (s *scripted) dial(more ...[]byte) *peer {
	s.t.Helper()
	c, err := net.Dial("tcp", s.addr)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = c.Close() })
	w := &peer{Conn: c, t: s.t, r: bufio.NewReader(c), frames: make(chan wire.Frame, 10_000)}
	expect := func(m wire.Method) wire.Frame {
		s.t.Helper()
		f, err := wire.ReadFrame(w.r, 1<<20)
		if err != nil || f.Method() != m {
			s.t.Fatalf("handshake: %v, want method %d", err, m)
		}
		return f
	}
	w.put(wire.ProtocolHeader)
	expect(wire.ConnectionStart)
	login := wire.AppendShort([]byte{0, 0, 0, 0}, "PLAIN")
	login = append(login, 0, 0, 0, 4, 0, 'a', 0, 'b')
	w.put(wire.AppendMethod(nil, 0, wire.ConnectionStartOK, wire.AppendShort(login, "en_US")))
	tune, err := wire.ParseTune(expect(wire.ConnectionTune).Payload())
	require.NoError(s.t, err)
	w.put(tune.Append(nil, wire.ConnectionTuneOK), wire.AppendMethod(nil, 0, wire.ConnectionOpen, []byte{1, '/', 0, 0}), bytes.Join(more, nil))
	return w
}

// start returns a worker and the broker behind it, both past the handshake.
func (s *scripted) start() (worker, broker *peer) {
	s.t.Helper()
	w := s.dial()
	if f, err := wire.ReadFrame(w.r, 1<<20); err != nil || f.Method() != wire.ConnectionOpenOK {
		s.t.Fatalf("handshake: %v", err)
	}
	b := <-s.broker
	s.t.Cleanup(func() { _ = b.Close() })
	return w, b
}

// starts is like start, and the worker reads.
func (s *scripted) starts() (worker, broker *peer) {
	s.t.Helper()
	w, b := s.start()
	return w.reads(&s.group, nil), b
}

func openFrame(ch uint16) []byte { return wire.AppendMethod(nil, ch, wire.ChannelOpen, []byte{0}) }
func closeFrame(ch uint16) []byte {
	return wire.Close{Code: 200}.Append(nil, ch, wire.ChannelClose)
}
func closeOKFrame(ch uint16) []byte { return wire.AppendMethod(nil, ch, wire.ChannelCloseOK, nil) }
func selectFrame(ch uint16) []byte {
	return wire.AppendMethod(nil, ch, wire.ConfirmSelect, []byte{0})
}
func publishFrames(ch uint16, exchange, key string, body []byte) []byte {
	p := &settle.Message{Raw: []byte{0, 0}, Body: body}
	p.Exchange, p.RoutingKey = exchange, key
	return p.AppendTo(nil, ch, p.Raw, 131072)
}

// deliverFrame is the method of a delivery; header and body follow.
func deliverFrame(ch uint16) []byte {
	return wire.AppendMethod(nil, ch, wire.BasicDeliver, []byte{1, 'c', 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 1, 'q'})
}
func headerFrame(ch uint16, size int) []byte {
	return wire.Header{BodySize: uint64(size), Properties: []byte{0, 0}}.Append(nil, ch)
}
func bodyFrame(ch uint16, size int) []byte {
	return wire.AppendFrame(nil, wire.FrameBody, ch, make([]byte, size))
}

// refusal reads a close and checks its code and how its text begins.
func refusal(t testing.TB, f wire.Frame, code uint16, text string) {
	t.Helper()
	c, err := wire.ParseClose(f.Payload())
	if err != nil || c.Code != code || !strings.HasPrefix(c.Text, text) {
		t.Errorf("closed with %d %q (%v), want %d %q", c.Code, c.Text, err, code, text)
	}
}

// lostGate returns a gate that refuses everything, since the lease is lost.
func lostGate() *fencetest.Gate {
	return &fencetest.Gate{Refuse: func(leaseclient.Ref, []leaseclient.Commit) error {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
	}}
}

// twoLocks returns a policy with one lock for each routing key. Messages with the routing key
// "free" need no lease.
func twoLocks(t testing.TB, names ...string) (*policy.Policy, *fencetest.Leases) {
	t.Helper()
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: tenant, program_id: program, actor_name: actor}
rabbit:
  unmatched: deny
  rules:
    - {exchange: "", routing_key: "free", fence: off}
    - exchange: ""
      identity: {target_namespace: ns, target_id: "{routing_key}"}
`), policy.ParseOptions{})
	require.NoError(t, err)
	l := &fencetest.Leases{}
	for i, n := range names {
		d, err := p.ResolvePublish(policy.Publish{RoutingKey: n})
		require.NoError(t, err)
		r := fencetest.Ref(n, uint64(i+1))
		r.Identity, r.LockKey = d.Identity, d.Identity.LockKey()
		l.Refs = append(l.Refs, r)
	}
	return p, l
}

// channel is what the proxy knows of a channel of its only connection.
func (s *scripted) channel(id uint16) *session.Channel {
	s.server.mu.Lock()
	defer s.server.mu.Unlock()
	for c := range s.server.conns {
		found := make(chan *session.Channel, 1)
		c.post(func(l *loop) { found <- l.session.Channel(id) })
		return <-found
	}
	return nil
}

// outcome waits until a commit was given back.
func (s *scripted) outcome(id string) leaseclient.Outcome {
	s.t.Helper()
	var o leaseclient.Outcome
	leasetest.Eventually(s.t, "the commit is given back", func() bool {
		var ok bool
		o, ok = s.gate.Outcome(id)
		return ok
	})
	return o
}

// begun waits until so many batches have begun, and returns the first commit id of the last batch.
func (s *scripted) begun(n int) string {
	s.t.Helper()
	leasetest.Eventually(s.t, "the commits are begun", func() bool { return len(s.gate.Begun()) >= n })
	return s.gate.Begun()[n-1][0].ID
}

// keepsAlive sends heartbeats until the connection ends.
func (p *peer) keepsAlive(group *sync.WaitGroup) {
	group.Go(func() {
		tick := time.NewTicker(300 * time.Millisecond)
		defer tick.Stop()
		for range tick.C {
			if _, err := p.Write(wire.Heartbeat); err != nil {
				return
			}
		}
	})
}
