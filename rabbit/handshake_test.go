package rabbit

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestHandshakeFailsWithoutABroker(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.link.SetDown(true)
	up := brokerURL(t)
	via := *up
	via.Host = s.addr
	// The first address accepts connections and cuts them. Nobody listens on the other one.
	if _, err := amqp091.Dial(via.String()); err == nil {
		t.Fatal("connected without a broker")
	}
	dead := *up
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	dead.Host = closed.Addr().String()
	srv, err := New(withLimits(t, Options{Upstream: &dead, Leases: s.leases, Gate: s.gate}))
	require.NoError(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = srv.Serve(ctx, ln) })
	via.Host = ln.Addr().String()
	must(t, closed.Close())
	_, err = amqp091.Dial(via.String())
	cancel()
	wg.Wait()
	assert.NoError(t, srv.Shutdown(t.Context()))
	e, ok := errors.AsType[*amqp091.Error](err)
	if !ok || !strings.Contains(e.Reason, "upstream_unavailable") {
		t.Fatalf("worker heard %v", err)
	}
	s.link.SetDown(false)
	_, ch := s.worker()
	require.NoError(t, s.send(ch, "alive"))
	s.await(1)
}

func TestHandshakeAnswersGarbageWithAnError(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	talk := func(in []byte) []byte {
		c, err := net.Dial("tcp", s.addr)
		require.NoError(t, err)
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(patience))
		_, err = c.Write(in)
		require.NoError(t, err)
		_ = c.(*net.TCPConn).CloseWrite()
		out, err := io.ReadAll(c)
		require.NoError(t, err, "%q", in)
		return out
	}
	for _, in := range []string{"GET / HTTP/1.1\r\n\r\n", "AMQP\x03\x01\x00\x00", "AMQP\x00\x01\x00\x00", "AMQP\x01\x01\x08\x00", "AMQP\x00\x00\x09\x02", "xx"} {
		if got := talk([]byte(in)); string(got) != "AMQP\x00\x00\x09\x01" {
			t.Errorf("%q was answered %q", in, got)
		}
	}
	got := talk([]byte("AMQP\x00\x00\x09\x01\x07garbage"))
	if !bytes.Contains(got, []byte("FRAME_ERROR")) {
		t.Errorf("garbage was answered %q", got)
	}
	_, ch := s.worker()
	require.NoError(t, s.send(ch, "alive"))
	s.await(1)
	s.requireCommitsEnded()
}

func TestHandshakeLetsNoMessagePass(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{beforeOK: func(c net.Conn) {
		// A broker may send heartbeats while it opens the virtual host.
		for range 4 {
			_, _ = c.Write(wire.Heartbeat)
		}
	}})
	w := s.dial(openFrame(1), publishFrames(1, "", "q", []byte("early"))).reads(&s.group, nil)
	w.until(wire.ConnectionOpenOK)
	b := <-s.broker
	b.until(wire.BasicPublish)
	if f := b.next(); !bytes.Contains(f.Payload(), []byte(fence.HeaderToken)) {
		t.Errorf("a message without a stamp reached the broker: %q", f.Payload())
	}
	if n := len(s.gate.Begun()); n != 1 {
		t.Errorf("%d begins", n)
	}
}

func TestHandshakeTakesOnlyItsOwnMethods(t *testing.T) {
	t.Parallel()
	w := newScripted(t, script{}).greets()
	w.until(wire.ConnectionStart)
	w.put(publishFrames(1, "", "q", []byte("first")))
	refusal(t, w.until(wire.ConnectionClose), 503, "COMMAND_INVALID")
}
