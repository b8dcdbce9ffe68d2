package rabbit

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/rabbitmq/amqp091-go"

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
	s.closed()
	if ids := s.gate.Abandoned(); len(ids) != 0 {
		t.Errorf("abandoned %d", len(ids))
	}
	leasetest.Eventually(t, "no connection is left", func() bool { return s.server.Connections() == 0 })
}

func TestManyChannelsOfOneConnection(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	conn, _ := s.worker()
	const channels, each = 500, 4
	var wg sync.WaitGroup
	for c := range channels {
		ch, err := conn.Channel()
		if err != nil {
			t.Fatalf("channel %d: %v", c, err)
		}
		if err := ch.Confirm(false); err != nil {
			t.Fatalf("channel %d: %v", c, err)
		}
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
		if _, err := fmt.Sscanf(string(m.Body), "%d %d", &c, &i); err != nil {
			t.Fatal(err)
		}
		if next[c] != i {
			t.Errorf("channel %d: message %d came where %d was due", c, i, next[c])
		}
		next[c]++
	}
	if len(next) != channels {
		t.Errorf("messages of %d channels", len(next))
	}
	s.closed()
}

func TestLargeMessagesArriveByteForByte(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	if err := ch.Confirm(false); err != nil {
		t.Fatal(err)
	}
	const frame = 128 << 10
	// The last size leaves room for properties and stamp below the bound of the log.
	for _, n := range []int{0, 1, frame - 8, frame, 3*frame + 1, DefaultMaxEffect - 4<<10} {
		body := strings.Repeat("0123456789abcde", n/15+1)[:n]
		if !confirm(t, ch, s.deferred(ch, body)) {
			t.Fatalf("%d bytes were refused", n)
		}
		if m := s.await(1)[0]; !bytes.Equal(m.Body, []byte(body)) {
			t.Errorf("%d bytes came as %d", n, len(m.Body))
		}
	}
	s.closed()
}

func TestWorkerThatEndsItsHalfIsServedToTheEnd(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{})
	w, b := s.start()
	w.put(openFrame(1), publishFrames(1, "", "q", []byte("one")))
	if err := w.Conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	b.until(wire.ChannelOpen)
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 1, 1))
	id := s.begun(1)
	if o := s.outcome(id); o != leaseclient.OutcomeConfirmed || len(s.gate.Abandoned()) > 0 {
		t.Errorf("ended as %s, abandoned %v", o, s.gate.Abandoned())
	}
	leasetest.Eventually(t, "nothing stays half open", func() bool { return s.server.Connections() == 0 })
}

// flow writes a piece over and over and counts how often it went out.
func (p *peer) flow(g *sync.WaitGroup, piece []byte, times int) *atomic.Int64 {
	var sent atomic.Int64
	g.Go(func() {
		for range times {
			if _, err := p.Write(piece); err != nil {
				return
			}
			sent.Add(1)
		}
	})
	return &sent
}

// TestBothSidesSlow fills the connections in both directions until nobody can write any more. Then
// the broker reads, and the worker still does not. Publishes must go through although deliveries do
// not. In the end the worker reads, too.
func TestBothSidesSlow(t *testing.T) {
	t.Parallel()
	p, _ := twoLocks(t)
	s := newScripted(t, script{policy: p, deaf: true})
	w, b := s.start()
	w.put(openFrame(1))
	if f, err := wire.ReadFrame(b.r, 1<<20); err != nil || f.Method() != wire.ChannelOpen {
		t.Fatalf("the broker got %v", err)
	}
	b.put(wire.AppendMethod(nil, 1, wire.ChannelOpenOK, []byte{0, 0, 0, 0}))

	// More than the queues of the sidecar and all sockets on the way can take.
	const size, times = 100 << 10, 600
	up := w.flow(&s.group, publishFrames(1, "", "free", make([]byte, size)), times)
	down := b.flow(&s.group, slices.Concat(deliverFrame(1), headerFrame(1, size), bodyFrame(1, size)), times)
	var before [2]int64
	still := 0
	leasetest.Eventually(t, "both ways are full", func() bool {
		now := [2]int64{up.Load(), down.Load()}
		if now != before {
			before, still = now, 0
		}
		still++
		return still > 50 && now[0] > 0 && now[1] > 0
	})
	if before[0] == times || before[1] == times {
		t.Fatalf("%d and %d of %d went out: nothing was full", before[0], before[1], times)
	}

	b.reads(&s.group, nil)
	for range times {
		b.until(wire.BasicPublish)
	}
	if n := down.Load(); n == times {
		t.Error("deliveries went on while the worker read nothing")
	}
	w.reads(&s.group, nil)
	for range times {
		w.until(wire.BasicDeliver)
	}
}
