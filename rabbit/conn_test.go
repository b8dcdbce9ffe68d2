package rabbit

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// publishOnce makes a connection for a single message, as simple scripts do.
func (s *setup) publishOnce(body string) error {
	via := *brokerURL(s.t)
	via.Host = s.addr
	conn, err := amqp091.Dial(via.String())
	if err != nil {
		return fmt.Errorf("dial for %s: %w", body, err)
	}
	ch, err := conn.Channel()
	if err != nil {
		_ = conn.Close()
		return fmt.Errorf("open a channel for %s: %w", body, err)
	}
	if err := s.send(ch, body); err != nil {
		_ = conn.Close()
		return fmt.Errorf("publish %s: %w", body, err)
	}
	return conn.Close()
}

func TestShortConnectionsLoseAndRepeatNothing(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	const each, together = 16, 16
	var wg sync.WaitGroup
	for w := range together {
		wg.Go(func() {
			for i := range each {
				if err := s.publishOnce(fmt.Sprintf("%d-%d", w, i)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	seen := make(map[string]int)
	for _, m := range s.await(each * together) {
		seen[string(m.Body)]++
	}
	for w := range together {
		for i := range each {
			if n := seen[fmt.Sprintf("%d-%d", w, i)]; n != 1 {
				t.Errorf("message %d-%d is there %d times", w, i, n)
			}
		}
	}
	s.requireCommitsEnded()
	if ids := s.gate.Abandoned(); len(ids) != 0 {
		t.Errorf("abandoned %d", len(ids))
	}
	leasetest.Eventually(t, "no connection is left", func() bool { return s.server.Connections() == 0 })
}

func TestConnectionCarriesManyChannels(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	conn, _ := s.worker()
	const channels, each = 200, 4
	var wg sync.WaitGroup
	for c := range channels {
		ch, err := conn.Channel()
		require.NoError(t, err, "channel %d", c)
		require.NoError(t, ch.Confirm(false), "channel %d", c)
		wg.Go(func() {
			for i := range each {
				d, err := s.deferred(ch, fmt.Sprintf("%d %d", c, i))()
				if err != nil {
					t.Errorf("channel %d: %v", c, err)
					return
				}
				if ok, err := d.WaitContext(t.Context()); err != nil || !ok || d.DeliveryTag != uint64(i+1) {
					t.Errorf("channel %d, confirm %d: %v %v", c, i, ok, err)
				}
			}
		})
	}
	wg.Wait()
	next := make(map[int]int)
	for _, m := range s.await(channels * each) {
		var c, i int
		_, err := fmt.Sscanf(string(m.Body), "%d %d", &c, &i)
		require.NoError(t, err)
		if next[c] != i {
			t.Errorf("channel %d: message %d came where %d was due", c, i, next[c])
		}
		next[c]++
	}
	if len(next) != channels {
		t.Errorf("messages of %d channels", len(next))
	}
	s.requireCommitsEnded()
}

func TestHalfClosedWorkerIsServedToTheEnd(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{})
	w, b := s.start()
	w.put(openFrame(1), publishFrames(1, "", "q", []byte("one")))
	require.NoError(t, w.Conn.(*net.TCPConn).CloseWrite())
	b.until(wire.ChannelOpen)
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 1, 1))
	id := s.begun(1)
	if o := s.outcome(id); o != leaseclient.OutcomeConfirmed || len(s.gate.Abandoned()) > 0 {
		t.Errorf("ended as %s, abandoned %v", o, s.gate.Abandoned())
	}
	leasetest.Eventually(t, "nothing stays half open", func() bool { return s.server.Connections() == 0 })
}

func TestConnectionCloseWaitsForConfirms(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	for i := range 20 {
		conn, ch := s.worker()
		require.NoError(t, s.send(ch, fmt.Sprint(i)))
		require.NoError(t, conn.Close(), "close")
	}
	if got := s.await(20); len(got) != 20 {
		t.Errorf("%d messages", len(got))
	}
	s.requireCommitsEnded()
	if ids := s.gate.Abandoned(); len(ids) != 0 {
		t.Errorf("abandoned %d of them", len(ids))
	}
}

func TestHeartbeatsKeepAQuietConnection(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	via := *brokerURL(t)
	via.Host = s.addr
	// The client closes the connection when a heartbeat is late by this time.
	const heartbeat = 4 * time.Second
	conn, err := amqp091.DialConfig(via.String(), amqp091.Config{Heartbeat: heartbeat})
	require.NoError(t, err)
	defer conn.Close()
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	select {
	case e := <-gone:
		t.Fatalf("a quiet connection was closed: %v", e)
	case <-time.After(5 * heartbeat):
	}
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, s.send(ch, "alive"))
	s.await(1)
	s.requireCommitsEnded()
}

func TestShutdownConfirmsWhatWasAccepted(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	conn, ch := s.worker()
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	for i := range 50 {
		require.NoError(t, s.send(ch, fmt.Sprint(i)))
	}
	s.await(50)
	s.stop()
	if e := <-gone; e == nil || e.Code != 320 || !strings.Contains(e.Reason, "shutting_down") {
		t.Errorf("worker heard %v", e)
	}
	s.requireCommitsEnded()
	if len(s.gate.Abandoned()) != 0 {
		t.Error("abandoned at shutdown")
	}
}

func TestSilentBrokerIsDisconnected(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{heartbeat: 1})
	w, b := s.starts()
	w.put(openFrame(1))
	b.until(wire.ChannelOpen)
	w.put(publishFrames(1, "", "q", []byte("one")))
	b.until(wire.BasicPublish)
	w.keepsAlive(&s.group)
	id := s.begun(1)
	s.outcome(id)
	if !slices.Equal(s.gate.Abandoned(), []string{id}) {
		t.Errorf("abandoned %v", s.gate.Abandoned())
	}
}

// When a broker closes a connection for maintenance, or an operator closes it, the worker's
// connection is closed, too. Messages that were accepted and not confirmed are settled.
func TestBrokerThatClosesForMaintenance(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{gate: &fencetest.Gate{}})
	w, b := s.starts()
	w.put(openFrame(1), openFrame(2), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	w.put(publishFrames(1, "", "q", []byte("confirmed")))
	b.until(wire.BasicPublish)
	confirmed := s.begun(1)
	b.put(wire.AppendAck(nil, 1, 1))
	w.until(wire.BasicAck)
	w.put(publishFrames(1, "", "q", []byte("under way")))
	b.until(wire.BasicPublish)
	pending := s.begun(2)
	const text = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'"
	b.put(wire.Close{Code: 320, Text: text}.Append(nil, 0, wire.ConnectionClose))
	refusal(t, w.until(wire.ConnectionClose), 320, text)
	// Nothing more is accepted on a connection that ends.
	w.put(publishFrames(2, "", "q", []byte("too late")), wire.AppendMethod(nil, 0, wire.ConnectionCloseOK, nil))
	b.until(wire.ConnectionCloseOK)
	_ = b.Close()
	leasetest.Eventually(t, "both sides are closed", func() bool { return s.server.Connections() == 0 })
	if _, more := <-w.frames; more {
		t.Error("the worker heard more")
	}
	if o := s.outcome(confirmed); o != leaseclient.OutcomeConfirmed {
		t.Errorf("the confirmed message ended as %s", o)
	}
	s.outcome(pending)
	if got := s.gate.Abandoned(); len(got) == 0 || got[0] != pending {
		t.Errorf("abandoned %v, want %s", got, pending)
	}
	if n := len(s.gate.Begun()); n != 2 {
		t.Errorf("%d begins", n)
	}
}

// The sidecar does not wait for a worker that does not answer the broker's connection.close.
func TestBrokerThatClosesOnASilentWorker(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{})
	w, b := s.starts()
	w.put(openFrame(1))
	w.until(wire.ChannelOpenOK)
	b.put(wire.Close{Code: 320, Text: "CONNECTION_FORCED - closed"}.Append(nil, 0, wire.ConnectionClose))
	w.until(wire.ConnectionClose)
	_ = b.Close()
	leasetest.Eventually(t, "both sides are closed", func() bool { return s.server.Connections() == 0 })
}

func TestWorkerIsToldThatTheBrokerIsLost(t *testing.T) {
	t.Parallel()
	d := newScripted(t, script{}).opened()
	must(t, d.broker.Close())
	refusal(t, d.worker.next(), 320, "CONNECTION_FORCED - upstream_unavailable: the connection to the broker was lost")
}
