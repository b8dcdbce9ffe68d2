package rabbit

import (
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/rabbit/wire"
)

// queueing runs a test in virtual time with the queue to a worker, and that worker's socket. Nothing writes the queue yet.
func queueing(t *testing.T, test func(t *testing.T, w *clientWriter, worker net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		w := newClientWriter(near, func(int, int) {})
		defer func() { _, _ = near.Close(), far.Close() }()
		defer w.close(0)
		test(t, w, far)
	})
}

// blocks starts a call, and returns a function that reports whether the call still waits.
func blocks(call func()) func() bool {
	done := make(chan struct{})
	go func() {
		defer close(done)
		call()
	}()
	return func() bool {
		synctest.Wait()
		select {
		case <-done:
			return false
		default:
			return true
		}
	}
}

// filler has the bytes for the largest queue. Nothing changes them.
var filler = make([]byte, clientQueueHard)

func TestSlowWorkerStopsTheBrokerReaderAndTheNextJob(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		bytes                 int
		crowded, confirmDue   bool
		stopsReader, stopsJob bool
	}{
		"at the soft limit":             {bytes: 8 << 20},
		"above the soft limit":          {bytes: 8<<20 + 1, stopsReader: true, stopsJob: true},
		"with a pending confirm":        {bytes: 64 << 20, confirmDue: true, stopsJob: true},
		"at the limit of little memory": {bytes: 64 << 10, crowded: true},
		"above that limit":              {bytes: 64<<10 + 1, crowded: true, stopsReader: true, stopsJob: true},
	} {
		queueing(t, func(t *testing.T, w *clientWriter, _ net.Conn) {
			if c.crowded {
				w.budget = budget.New(0)
			}
			w.queueDeliveries(1, [][]byte{filler[:c.bytes]})
			reader, job := blocks(w.awaitRoom), blocks(w.awaitSoftLimit)
			synctest.Wait()
			w.setConfirmPending(c.confirmDue)
			assert.Equal(t, c.stopsReader, reader(), "%s: the broker reader waits", name)
			assert.Equal(t, c.stopsJob, job(), "%s: the next job waits", name)
		})
	}
}

func TestNothingWaitsForAWorkerWhoseConnectionEnds(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*clientWriter, net.Conn){
		"the broker is lost":     func(w *clientWriter, _ net.Conn) { w.stopBlocking() },
		"the queue is closed":    func(w *clientWriter, _ net.Conn) { w.close(time.Hour) },
		"the worker disconnects": func(_ *clientWriter, worker net.Conn) { _ = worker.Close() },
	} {
		queueing(t, func(t *testing.T, w *clientWriter, worker net.Conn) {
			w.queueDeliveries(1, [][]byte{{0}})
			go w.write()
			synctest.Wait()
			w.queueDeliveries(1, [][]byte{filler})
			reader, job := blocks(w.awaitRoom), blocks(w.awaitSoftLimit)
			require.True(t, reader() && job(), "%s: both wait before", name)
			end(w, worker)
			assert.False(t, reader() || job(), "%s: one still waits", name)

			queued := w.unwritten.Load()
			w.push(openFrame(1))
			assert.Equal(t, queued, w.unwritten.Load(), "%s: a frame of the broker is queued", name)
			w.queueDeliveries(1, [][]byte{{0}})
			takesOwnFrames := name == "the broker is lost"
			assert.Equal(t, takesOwnFrames, w.unwritten.Load() > queued, "%s: a delivery is queued", name)
			assert.Equal(t, takesOwnFrames, !errors.Is(w.inject(0, nil), net.ErrClosed), "%s: the queue is open", name)
		})
	}
}

func TestOwnFramesWaitForTheEndOfAMessageOnTheirChannel(t *testing.T) {
	t.Parallel()
	queueing(t, func(t *testing.T, w *clientWriter, worker net.Conn) {
		own, other := wire.AppendAck(nil, 1, 1), wire.AppendAck(nil, 2, 1)
		for _, f := range [][]byte{deliverFrame(1), headerFrame(1, 3), bodyFrame(1, 1), bodyFrame(1, 2)} {
			w.push(f)
			must(t, w.inject(1, own))
		}
		w.push(deliverFrame(1))
		must(t, w.inject(1, own))
		must(t, w.inject(2, other))
		w.push(headerFrame(1, 0))
		w.close(time.Second)
		go w.write()
		want := slices.Concat(deliverFrame(1), headerFrame(1, 3), bodyFrame(1, 1), bodyFrame(1, 2), own, own, own, own,
			deliverFrame(1), other, headerFrame(1, 0), own)
		got := make([]byte, len(want))
		_, err := io.ReadFull(worker, got)
		must(t, err)
		assert.Equal(t, want, got)
		synctest.Wait()
		assert.Zero(t, w.unwritten.Load(), "the bytes that count as unwritten")
	})
}

func TestDeferredFramesCountTowardsTheHardLimit(t *testing.T) {
	t.Parallel()
	queueing(t, func(t *testing.T, w *clientWriter, _ net.Conn) {
		w.setConfirmPending(true)
		w.push(deliverFrame(1))
		must(t, w.inject(1, filler[:100]))
		w.push(headerFrame(1, 0))
		w.push(deliverFrame(1))
		must(t, w.inject(1, filler[:10]))
		must(t, w.inject(1, filler[:10]))
		w.queueDeliveries(2, [][]byte{filler[:clientQueueHard-20-w.unwritten.Load()]})
		assert.False(t, blocks(w.awaitRoom)(), "the broker reader waits at the limit")
		require.NoError(t, w.inject(2, filler[:1]), "at the limit")
		assert.True(t, blocks(w.awaitRoom)(), "the broker reader waits above the limit")
		assert.ErrorIs(t, w.inject(2, filler[:1]), errSlowWorker)
	})
}

func TestLastInputOfAWorkerIsDiscardedWithinBounds(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		pause, takes time.Duration
		mib          int
	}{
		"a quick worker":  {pause: time.Millisecond, takes: 8 * time.Millisecond, mib: 8},
		"a slow worker":   {pause: 1500 * time.Millisecond, takes: 5 * time.Second, mib: 3},
		"a silent worker": {pause: 3 * time.Second, takes: linger},
	} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			sent := make(chan int)
			go func() {
				for mib := 0; ; mib++ {
					<-time.After(c.pause)
					if _, err := far.Write(filler[:1<<20]); err != nil {
						sent <- mib
						return
					}
				}
			}()
			start := time.Now()
			drainClient(near, 8<<20, 5*time.Second)
			assert.Equal(t, c.takes, time.Since(start), name)
			must(t, near.Close())
			assert.Equal(t, c.mib, <-sent, "%s: MiB", name)
		})
	}
}
