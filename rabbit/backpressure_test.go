package rabbit

import (
	"bufio"
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestRefusalsDoNotWaitForAWorkerThatReadsLate(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
	s.lost.Store(true)
	// A refused message comes back with its refusal. This client reads the returned messages only at
	// the end.
	body := strings.Repeat("x", 10_000)
	var last *amqp091.DeferredConfirmation
	for range 1000 {
		d, err := s.deferred(ch, body)()
		require.NoError(t, err)
		last = d
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if ok, err := last.WaitContext(ctx); assert.NoError(t, err) {
		assert.False(t, ok, "the last publish is confirmed")
	}
}

func TestConfirmIsReadPastASlowConsumer(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{})
	w, b := s.start() // this worker reads nothing
	w.put(openFrame(1))
	b.until(wire.ChannelOpen)
	w.put(publishFrames(1, "", "q", []byte("one")))
	b.until(wire.BasicPublish)
	const each = 100 << 10
	for range 3 * clientQueueSoft / each {
		b.put(deliverFrame(1), headerFrame(1, each), bodyFrame(1, each))
	}
	b.put(wire.AppendAck(nil, 1, 1))
	id := s.begun(1)
	if o := s.outcome(id); o != leaseclient.OutcomeConfirmed || len(s.gate.Abandoned()) > 0 {
		t.Errorf("ended as %s, abandoned %v", o, s.gate.Abandoned())
	}
}

func TestWorkerThatNeverReadsIsDisconnected(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{gate: &fencetest.Gate{Bound: 2 * time.Second}})
	w, b := s.start()
	w.put(openFrame(1))
	b.until(wire.ChannelOpen)
	w.put(publishFrames(1, "", "q", []byte("one")))
	b.until(wire.BasicPublish)
	s.group.Go(func() {
		// This is more than the sidecar keeps for a worker. The loop ends when the connection is cut.
		msg := slices.Concat(deliverFrame(1), headerFrame(1, 100<<10), bodyFrame(1, 100<<10))
		for {
			if _, err := b.Write(msg); err != nil {
				return
			}
		}
	})
	id := s.begun(1)
	s.outcome(id)
	if !slices.Equal(s.gate.Abandoned(), []string{id}) {
		t.Errorf("abandoned %v", s.gate.Abandoned())
	}
	leasetest.Eventually(t, "the connection is gone", func() bool { return s.server.Connections() == 0 })
}

func TestRefusalsForAWorkerThatNeverReadsAreBounded(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{gate: lostGate()})
	w, b := s.start()
	w.put(openFrame(1), selectFrame(1))
	b.until(wire.ConfirmSelect)
	b.put(deliverFrame(1)) // its content is still to come, so the refusals wait
	msg := publishFrames(1, "", "q", make([]byte, 900<<10))
	sent := 0
	for sent < 4*clientQueueHard {
		if _, err := w.Write(msg); err != nil {
			break
		}
		sent += len(msg)
	}
	if sent >= 4*clientQueueHard {
		t.Errorf("%d bytes of refusals were kept", sent)
	}
}

func TestOutboxIsBoundedInBytes(t *testing.T) {
	t.Parallel()
	p, l := twoLocks(t)
	s := newScripted(t, script{policy: p, leases: l, deaf: true})
	w, _ := s.start()
	w.put(openFrame(1))
	msg := publishFrames(1, "", "free", make([]byte, 8<<20))
	sent := 0
	for ; sent < 20; sent++ {
		_ = w.SetWriteDeadline(time.Now().Add(3 * time.Second))
		if _, err := w.Write(msg); err != nil {
			break
		}
	}
	// The sidecar holds six messages. Linux may grow each of the two receive buffers on their way to 32 MiB.
	if sent > 16 {
		t.Errorf("%d messages of 8 MiB were taken while the broker read nothing", sent)
	}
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

// TestPublishesPassWhileDeliveriesAreBackedUp fills the connections in both directions until nobody can write any more. Then
// the broker reads, and the worker still does not. Publishes must go through although deliveries do
// not. In the end the worker reads, too.
func TestPublishesPassWhileDeliveriesAreBackedUp(t *testing.T) {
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

func TestOnlyFramesForTheWorkerMakeTheBrokerReaderWaitForIt(t *testing.T) {
	t.Parallel()
	const own = 9
	awaited := slices.Concat(wire.AppendAck(nil, 1, 1), closeFrame(1), methodFrame(0, wire.ConnectionBlocked), methodFrame(own, wire.QueueDeclareOK))
	for want, frames := range map[bool][]byte{false: awaited, true: slices.Concat(deliverFrame(1), awaited)} {
		c := &conn{connParams: connParams{upFrameMax: 4096, ownChannel: own}, loop: &loop{}, ur: bufio.NewReader(bytes.NewReader(frames))}
		_, fills, err := c.readFrames()
		require.NoError(t, err)
		assert.Equal(t, want, fills)
	}
}

func TestOutboxTakesNoFurtherCommandBeyondItsBounds(t *testing.T) {
	t.Parallel()
	for name, entries := range map[string][]outbound{
		"bytes":   {{bytes: filler[:4<<20], publish: &settle.Message{Body: filler[:2<<20]}}, {bytes: filler[:2<<20]}},
		"entries": make([]outbound, 256),
	} {
		var o outbox
		for _, out := range entries {
			o.add(out)
		}
		assert.True(t, o.hasRoom(), "at the bound of %s", name)
		o.add(outbound{bytes: filler[:1]})
		assert.False(t, o.hasRoom(), "beyond the bound of %s", name)
	}
}
