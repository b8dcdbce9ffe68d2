package rabbit

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// randomWorker uses a few channels of one connection in random ways that the protocol allows.
type randomWorker struct {
	s        *setup
	p        *upstream.Client
	r        *rand.Rand
	name     int
	frames   chan wire.Frame
	channels map[uint16]*randomChannel
	// sent counts messages; confirmed are the bodies of those that the broker has.
	sent      int
	confirmed map[string]bool
	refused   map[string]bool
	// strays counts, by channel, the close-oks that a worker has not waited for: every other worker uses a
	// number again as soon as it has replied to the broker's own close. One count for all channels would not do,
	// because a refusal can end a channel before its open-ok, and its close-ok then looks like a stray one.
	strays map[uint16]int
}

// randomChannel is one of the worker's channels.
type randomChannel struct {
	opened, closing, confirm bool
	// asked is set when the broker has closed the channel and waits for the worker's answer.
	asked   bool
	tag     uint64
	waiting map[uint64]string
}

// TestRandomWorkers has workers open, use and close channels in random orders, over RabbitMQ
// itself. Nothing that a worker may do costs it the connection, and it hears of each message once.
func TestRandomWorkers(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	var begins atomic.Int64
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		if begins.Add(1)%9 == 0 {
			return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
		}
		return nil
	}
	seed := leasetest.Seed(t)
	var group sync.WaitGroup
	workers := make([]*randomWorker, 8)
	for i := range workers {
		w := &randomWorker{
			s: s, p: s.byHand(upstream.InitialFrameMax - stampOverhead), r: rand.New(rand.NewPCG(seed, uint64(i))), name: i, frames: make(chan wire.Frame, 10_000),
			channels: make(map[uint16]*randomChannel), confirmed: make(map[string]bool), refused: make(map[string]bool),
			strays: make(map[uint16]int),
		}
		workers[i] = w
		_ = w.p.SetDeadline(time.Time{})
		group.Go(func() {
			defer close(w.frames)
			for {
				f, err := w.p.Next()
				if err != nil {
					return
				}
				w.frames <- f
			}
		})
	}
	var work sync.WaitGroup
	for _, w := range workers {
		work.Go(w.work)
	}
	work.Wait()
	s.requireCommitsEnded()
	got := map[string]int{}
	last := map[string]int{}
	for _, m := range s.received() {
		body := string(m.Body)
		got[body]++
		channel, number, _ := strings.Cut(body, "/")
		n, _ := strconv.Atoi(number)
		if n < last[channel] {
			t.Errorf("%s arrives after message %d of its channel", body, last[channel])
		}
		last[channel] = n
	}
	for _, w := range workers {
		for body := range w.confirmed {
			if got[body] != 1 {
				t.Errorf("%s is confirmed, and %d are there", body, got[body])
			}
		}
		for body := range w.refused {
			if got[body] != 0 {
				t.Errorf("%s is refused, and there", body)
			}
		}
		_ = w.p.Close()
	}
	group.Wait()
}

// work is what one worker does.
func (w *randomWorker) work() {
	for w.sent < 400 {
		if w.act() && w.r.IntN(2) == 0 {
			continue
		}
		select {
		case f, ok := <-w.frames:
			if !w.hear(f, ok) {
				return
			}
		case <-time.After(time.Millisecond):
		}
	}
	limit := time.After(patience)
	for w.waits() {
		select {
		case f, ok := <-w.frames:
			if !w.hear(f, ok) {
				return
			}
		case <-limit:
			for id, ch := range w.channels {
				w.s.t.Errorf("worker %d: closing of channel %d is %v, and it waits to hear of %v", w.name, id, ch.closing, ch.waiting)
			}
			return
		}
	}
}

// waits reports whether an answer is to come.
func (w *randomWorker) waits() bool {
	for _, ch := range w.channels {
		if !ch.asked && (ch.closing || len(ch.waiting) > 0) {
			return true
		}
	}
	return false
}

// act does one thing, if there is something to do on a channel.
func (w *randomWorker) act() bool {
	id := uint16(5 + w.r.IntN(3)) // byHand has opened the first one
	ch := w.channels[id]
	var out []byte
	switch n := w.r.IntN(40); {
	case ch == nil:
		ch = &randomChannel{confirm: w.r.IntN(3) > 0, waiting: make(map[uint64]string)}
		w.channels[id] = ch
		if out = openFrame(id); ch.confirm {
			out = append(out, selectFrame(id)...)
		}
	case ch.asked && w.r.IntN(4) > 0:
		return false // it is slow
	case ch.asked:
		out, ch.asked = closeOKFrame(id), false
		if eager := w.name%2 == 0; !ch.closing || eager {
			delete(w.channels, id)
			if ch.closing {
				w.strays[id]++
			}
		}
	case ch.closing:
		return false
	case n == 0:
		ch.closing = true
		out = closeFrame(id)
	default:
		w.sent++
		body := fmt.Sprintf("%d.%d/%d", w.name, id, w.sent)
		exchange := ""
		if n == 1 {
			exchange = "no-such-exchange"
		}
		if ch.confirm {
			ch.tag++
			ch.waiting[ch.tag] = body
		}
		out = publishFrames(id, exchange, w.s.queue, []byte(body))
		if ch.closing = n == 1 && w.r.IntN(2) == 0; ch.closing {
			out = append(out, closeFrame(id)...) // as the broker does, at the same time
		}
	}
	if _, err := w.p.Write(out); err != nil {
		w.s.t.Errorf("worker %d cannot write: %v", w.name, err)
	}
	return true
}

// hear takes a frame, and reports whether the connection goes on.
func (w *randomWorker) hear(f wire.Frame, ok bool) bool {
	if !ok || f.Channel() == 0 {
		w.s.t.Errorf("worker %d has lost its connection: %q", w.name, f)
		return false
	}
	ch := w.channels[f.Channel()]
	m := f.Method()
	switch {
	case m == wire.ChannelCloseOK && (ch == nil || !ch.opened) && w.strays[f.Channel()] > 0:
		w.strays[f.Channel()]--
		return true
	case ch == nil && (m == wire.ChannelClose || m == wire.ChannelCloseOK):
		w.s.t.Errorf("worker %d hears of the end of channel %d, which it does not use: %q", w.name, f.Channel(), f)
		return true
	case ch == nil:
		return true
	}
	switch m {
	case wire.ChannelOpenOK:
		ch.opened = true
	case wire.ChannelClose:
		ch.asked = true
	case wire.ChannelCloseOK:
		if ch.closing = false; !ch.asked {
			delete(w.channels, f.Channel())
		}
	case wire.BasicAck, wire.BasicNack:
		tag, _, err := wire.ParseAck(f.Payload())
		body, waits := ch.waiting[tag]
		if err != nil || !waits {
			w.s.t.Errorf("worker %d hears of number %d on channel %d, and does not wait for it", w.name, tag, f.Channel())
			return true
		}
		delete(ch.waiting, tag)
		if m == wire.BasicAck {
			w.confirmed[body] = true
		} else {
			w.refused[body] = true
		}
	default:
	}
	return true
}
