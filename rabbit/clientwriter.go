package rabbit

import (
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/leaseclient/socket"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Bounds of the queue to the worker, in bytes.
const (
	// clientQueueSoft is the size above which the broker reader waits for a slow worker.
	clientQueueSoft = 8 << 20
	// clientQueueLowMemory replaces clientQueueSoft while the memory budget for jobs is short.
	clientQueueLowMemory = 64 << 10
	// clientQueueHard is the size at which a worker that does not read loses its connection. The sidecar adds its own frames
	// beyond clientQueueSoft: waiting for room could deadlock with a worker that waits for the sidecar.
	clientQueueHard = 64 << 20
)

// errSlowWorker ends a connection whose worker does not read.
var errSlowWorker = errors.New("worker does not read from its connection")

// clientWriter queues frames for the worker, and writes them. Frames of the broker keep their order. The sidecar's own
// frames wait while a message of the broker is partly queued on their channel.
type clientWriter struct {
	conn net.Conn
	// onBytes is called with the number of bytes that were written.
	onBytes func(in, out int)
	// budget is the memory budget of the process. unwritten counts the bytes in the queue and in the current write.
	budget    *budget.Budget
	unwritten atomic.Int64

	mu    sync.Mutex
	cond  *sync.Cond
	queue net.Buffers
	size  int
	// left has, by channel, the number of body bytes that a partly queued message still lacks. It is -1 until the content
	// header arrives.
	left map[uint16]int64
	// pending has, by channel, the sidecar's frames that wait for the end of a partly queued message. held is their total
	// size.
	pending      map[uint16][]byte
	pendingBytes int
	// confirmPending is set while the broker reader must keep reading beyond the soft limit. A confirm may be behind the deliveries
	// that a slow worker does not read.
	confirmPending atomic.Bool
	// nonBlocking is set once the broker connection is gone. Nobody waits for room from then on.
	nonBlocking bool
	closed      bool
	err         error
	lastWrite   time.Time
}

// newClientWriter returns an empty queue. The caller must run write in a goroutine, and stop it with close.
func newClientWriter(c net.Conn, onBytes func(in, out int)) *clientWriter {
	w := &clientWriter{
		conn: c, onBytes: onBytes, left: make(map[uint16]int64), pending: make(map[uint16][]byte), lastWrite: time.Now(),
	}
	w.cond = sync.NewCond(&w.mu)
	return w
}

// push queues a frame of the broker. If the frame cannot be delivered, push interrupts the reader of the worker's socket.
func (w *clientWriter) push(f wire.Frame) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.closed || w.nonBlocking {
		_ = w.conn.SetReadDeadline(time.Unix(1, 0))
		return
	}
	w.add(f)
	ch := f.Channel()
	switch f.Type() {
	case wire.FrameMethod:
		if f.Method().HasContent() {
			w.left[ch] = -1
		}
	case wire.FrameHeader:
		if p := f.Payload(); len(p) >= 12 {
			w.left[ch] = int64(binary.BigEndian.Uint64(p[4:12]))
		}
	case wire.FrameBody:
		w.left[ch] -= int64(len(f.Payload()))
	}
	if n, open := w.left[ch]; open && n == 0 {
		delete(w.left, ch)
		if p := w.pending[ch]; p != nil {
			delete(w.pending, ch)
			w.pendingBytes -= len(p)
			w.add(p)
		}
	}
}

// isFull reports whether the broker reader must wait for the worker. w.mu must be held.
func (w *clientWriter) isFull() bool {
	// The dispatcher's held deliveries do not count, and the prefetch bounds them. They wait for leases, and the worker that
	// has such a lease may need a reply of the broker before it can release it.
	return w.size+w.pendingBytes > clientQueueHard || w.overSoftLimit() && !w.confirmPending.Load()
}

// overSoftLimit reports whether the queue is longer than clientQueueSoft or clientQueueLowMemory allows. w.mu must be held.
func (w *clientWriter) overSoftLimit() bool {
	return w.size > clientQueueSoft || w.size > clientQueueLowMemory && w.budget.ShouldSpillJobs()
}

// awaitRoom blocks the broker reader while a slow worker's queue is too long.
func (w *clientWriter) awaitRoom() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.isFull() && !w.nonBlocking && !w.closed && w.err == nil {
		w.cond.Wait()
	}
}

// awaitSoftLimit blocks until the queue is within its soft limit, even while a confirm is pending.
func (w *clientWriter) awaitSoftLimit() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.overSoftLimit() && !w.nonBlocking && !w.closed && w.err == nil {
		w.cond.Wait()
	}
}

// inContent reports whether a message of the broker is partly queued on a channel. Its remaining frames must follow even if
// the channel has closed, or the worker could not parse any further frame of the channel.
func (w *clientWriter) inContent(channel uint16) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, open := w.left[channel]
	return open
}

// setConfirmPending records whether a confirm is pending, so that the broker reader must not wait for a slow worker.
func (w *clientWriter) setConfirmPending(eager bool) {
	if was := w.confirmPending.Swap(eager); eager && !was {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.size > clientQueueLowMemory {
			w.cond.Broadcast()
		}
	}
}

// stopBlocking makes all current and future waits for room return. The queue is still written.
func (w *clientWriter) stopBlocking() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nonBlocking = true
	w.cond.Broadcast()
}

// inject adds frames of the sidecar without waiting. They go to the worker in one write.
func (w *clientWriter) inject(channel uint16, frames []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.closed {
		return net.ErrClosed
	}
	if w.size+w.pendingBytes > clientQueueHard {
		return errSlowWorker
	}
	w.addOrDefer(channel, frames)
	return nil
}

// queueDeliveries queues complete deliveries without blocking. It returns no error, because the writing goroutine notices a broken
// connection.
func (w *clientWriter) queueDeliveries(channel uint16, deliveries [][]byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil && !w.closed {
		for _, frames := range deliveries {
			w.addOrDefer(channel, frames)
		}
	}
}

// addOrDefer queues the sidecar's own frames, or defers them while a message is partly queued on their channel. w.mu must be
// held.
func (w *clientWriter) addOrDefer(channel uint16, frames []byte) {
	if _, open := w.left[channel]; open {
		w.pending[channel] = append(w.pending[channel], frames...)
		w.pendingBytes += len(frames)
		return
	}
	w.add(frames)
}

// add appends to the queue. w.mu must be held.
func (w *clientWriter) add(b []byte) {
	w.queue = append(w.queue, b)
	w.size += len(b)
	w.unwritten.Add(int64(len(b)))
	w.cond.Broadcast()
}

// write writes the queue to the worker until the queue is closed and empty.
func (w *clientWriter) write() {
	for {
		w.mu.Lock()
		for len(w.queue) == 0 && !w.closed {
			w.cond.Wait()
		}
		q, n := w.queue, w.size
		w.queue, w.size = nil, 0
		w.cond.Broadcast()
		w.mu.Unlock()
		if n == 0 {
			return
		}
		wrote, err := socket.WriteAll(w.conn, q)
		w.unwritten.Add(-int64(n))
		w.onBytes(0, int(wrote))
		w.mu.Lock()
		w.lastWrite = time.Now()
		if err != nil {
			w.err = err
			w.cond.Broadcast()
			w.mu.Unlock()
			return
		}
		w.mu.Unlock()
	}
}

// idle returns the time since the last write.
func (w *clientWriter) idle() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastWrite)
}

// close stops the writing goroutine once the queue is written, at the latest after linger.
func (w *clientWriter) close(linger time.Duration) {
	_ = w.conn.SetWriteDeadline(time.Now().Add(linger))
	w.mu.Lock()
	w.closed = true
	w.cond.Broadcast()
	w.mu.Unlock()
}
