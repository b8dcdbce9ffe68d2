package rabbit

import (
	"bufio"
	"context"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

// TestBarrierPassesNoEarlierPublishInTheModel drives a client reader through random orders of what the worker, the kernel, the
// loop and the acknowledgements of other connections can do.
func TestBarrierPassesNoEarlierPublishInTheModel(t *testing.T) {
	t.Parallel()
	unwoken := 0
	for seed := range uint64(300) {
		synctest.Test(t, func(t *testing.T) {
			w := newBarrierWorld(seed)
			defer close(w.turn)
			steps := []func(){w.send, w.decide, w.acknowledge, w.acknowledge, w.passTime}
			steps = append(steps, slices.Repeat([]func(){w.runReader}, 2+w.IntN(20))...)

			for range barrierSteps {
				steps[w.IntN(len(steps))]()
				require.NotContains(t, w.takePassed(), false, "seed %d: a barrier has passed an earlier publish", seed)
			}

			for n := 0; len(w.barriers) > 0; n++ {
				require.Less(t, n, barrierSteps, "seed %d: a barrier never passes", seed)
				w.runReader()
				w.decide()
				w.passTime()
				require.NotContains(t, w.takePassed(), false, "seed %d: a barrier has passed an earlier publish", seed)
			}
			unwoken += w.unwoken
		})
	}
	require.NotZero(t, unwoken, "the barriers that have not woken the reader")
}

const barrierSteps = 200

// barrierWorld is the model of one worker's socket. The reader stops before and after each read, until it gets its turn.
type barrierWorld struct {
	net.Conn
	*rand.Rand
	c    *conn
	turn chan struct{}
	// unsent is the rest of the worker's current message, and buffered what waits in the socket.
	unsent, buffered []byte
	arrived          atomic.Uint64
	deadline         time.Time
	// sent counts the complete publishes, and decided those that the loop has decided.
	sent, decided int64
	barriers      []modelBarrier
	unwoken       int
}

// modelBarrier is a barrier with what the worker had sent before it. partly is set if a further message had begun.
type modelBarrier struct {
	*barrier
	sent   int64
	partly bool
	at     time.Time
}

func newBarrierWorld(seed uint64) *barrierWorld {
	w := &barrierWorld{Rand: rand.New(rand.NewPCG(seed, 3)), turn: make(chan struct{})}
	in := &intake{conn: w, onBytes: func(int, int) {}, received: func(net.Conn) uint64 { return w.arrived.Load() }}
	w.c = &conn{intake: in, cr: bufio.NewReader(in), batches: newBatchQueue()}
	w.c.opts, w.c.upFrameMax = &Options{MaxMessage: 1 << 10}, 4096
	w.c.server, w.c.reading = &Server{}, context.Background()
	go w.c.readClient()
	synctest.Wait()
	return w
}

func (w *barrierWorld) SetReadDeadline(t time.Time) error {
	w.deadline = t
	return nil
}

// Read returns waiting bytes even after the deadline. A real socket reports them to unread instead.
func (w *barrierWorld) Read(p []byte) (int, error) {
	defer func() { <-w.turn }()
	for range w.turn {
		if n := copy(p, w.buffered); n > 0 {
			w.buffered = w.buffered[n:]
			return n, nil
		}
		if !w.deadline.IsZero() && time.Now().After(w.deadline) {
			return 0, os.ErrDeadlineExceeded
		}
	}
	return 0, io.EOF
}

func (w *barrierWorld) runReader() {
	w.turn <- struct{}{}
	synctest.Wait()
}

func (*barrierWorld) passTime() { <-time.After(partialMessageWait * 2 / 3) }

// send writes a heartbeat, a message, or a part of a message.
func (w *barrierWorld) send() {
	part := []byte(wire.Heartbeat)
	if len(w.unsent) == 0 && w.IntN(4) > 0 {
		w.unsent = publishFrames(1, "", "q", []byte("result"))
	}
	if len(w.unsent) > 0 {
		n := min(len(w.unsent), 1+w.IntN(3*len(w.unsent)))
		if part, w.unsent = w.unsent[:n], w.unsent[n:]; len(w.unsent) == 0 {
			w.sent++
		}
	}
	w.buffered = append(w.buffered, part...)
	w.arrived.Add(uint64(len(part)))
}

func (w *barrierWorld) decide() {
	if len(w.c.batches.waiting) > 0 {
		commands := <-w.c.batches.waiting
		w.decided += countPublishes(commands)
		w.c.intake.count(nil, commands)
	}
}

func (w *barrierWorld) acknowledge() {
	w.barriers = append(w.barriers, modelBarrier{w.c.intake.addBarrier(nil), w.sent, len(w.unsent) > 0, time.Now()})
	if w.c.intake.pendingBarriers() == 0 {
		w.unwoken++
	}
}

// takePassed removes the barriers that are passed, and reports for each whether that is right.
func (w *barrierWorld) takePassed() (right []bool) {
	w.barriers = slices.DeleteFunc(w.barriers, func(m modelBarrier) bool {
		if m.partly && time.Since(m.at) < partialMessageWait {
			m.sent++
		}
		if m.isPassed() {
			right = append(right, w.decided >= m.sent)
		}
		return m.isPassed()
	})
	return right
}
