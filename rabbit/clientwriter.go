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

// Size limits, in bytes, for the queue of frames waiting to be written to the worker.
const (
	// clientQueueSoft is the queue size above which the sidecar stops reading from the broker until
	// the worker catches up.
	clientQueueSoft = 8 << 20
	// clientQueueLowMemory replaces clientQueueSoft while the memory budget for jobs is running
	// low.
	clientQueueLowMemory = 64 << 10
	// clientQueueHard is the queue size at which a worker that isn't reading is disconnected. The
	// queue can grow past clientQueueSoft because the sidecar adds its own frames without blocking.
	// Blocking could deadlock with a worker that is waiting for the sidecar.
	clientQueueHard = 64 << 20
)

// errSlowWorker is the reason for closing a connection whose worker has stopped reading.
var errSlowWorker = errors.New("the worker has stopped reading from its AMQP connection")

// clientWriter queues frames and writes them to the worker. Frames from the broker stay in order.
// Frames from the sidecar are held back while a broker message is only partly queued on the same
// channel, because AMQP allows no other frames in the middle of a message.
type clientWriter struct {
	conn net.Conn
	// onBytes is called with the number of bytes that were written.
	onBytes func(in, out int)
	// budget is the process-wide memory budget. unwritten counts the bytes that are queued or
	// currently being written.
	budget    *budget.Budget
	unwritten atomic.Int64

	mu    sync.Mutex
	cond  *sync.Cond
	queue net.Buffers
	size  int
	// left maps each channel with a partly queued message to the number of body bytes still
	// missing. The value is -1 until the content header arrives.
	left map[uint16]int64
	// pending holds, by channel, the sidecar's own frames that are waiting for a partly queued
	// message to be completed. pendingBytes is their total size.
	pending      map[uint16][]byte
	pendingBytes int
	// confirmPending is set while the sidecar is waiting for a confirm. The broker reader then
	// ignores the soft limit, because the confirm may be stuck behind deliveries for a slow worker.
	confirmPending atomic.Bool
	// nonBlocking is set once the broker connection is gone. From then on, no caller blocks waiting
	// for space in the queue.
	nonBlocking bool
	closed      bool
	err         error
	lastWrite   time.Time
}

// newClientWriter returns a clientWriter with an empty queue. The caller must run its write method
// in a goroutine, and stop it with close.
func newClientWriter(c net.Conn, onBytes func(in, out int)) *clientWriter {
	w := &clientWriter{
		conn: c, onBytes: onBytes, left: make(map[uint16]int64), pending: make(map[uint16][]byte), lastWrite: time.Now(),
	}
	w.cond = sync.NewCond(&w.mu)
	return w
}

// push queues a frame from the broker. If the frame can no longer be delivered, push interrupts the
// goroutine that reads from the worker's socket.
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

// isFull reports whether the broker reader must pause until the worker catches up. w.mu must be
// held.
func (w *clientWriter) isFull() bool {
	// The limit ignores deliveries that are waiting in the dispatcher for their leases. The
	// prefetch limits those instead. Counting them could deadlock: the worker may itself hold the
	// lease that they are waiting for, and may need a reply from the broker before it can release
	// that lease.
	return w.size+w.pendingBytes > clientQueueHard || w.overSoftLimit() && !w.confirmPending.Load()
}

// overSoftLimit reports whether the queue exceeds clientQueueSoft, or clientQueueLowMemory when
// memory is low. w.mu must be held.
func (w *clientWriter) overSoftLimit() bool {
	return w.size > clientQueueSoft || w.size > clientQueueLowMemory && w.budget.ShouldSpillJobs()
}

// awaitRoom blocks while the queue to the worker is full. The broker reader calls it to apply
// backpressure.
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

// inContent reports whether a message from the broker is only partly queued on channel. Its
// remaining frames must be forwarded even if the channel has closed, or the worker would be unable
// to parse any later frame on that channel.
func (w *clientWriter) inContent(channel uint16) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, open := w.left[channel]
	return open
}

// setConfirmPending records whether the sidecar is waiting for a confirm. While it is, the broker
// reader ignores the queue's soft limit.
func (w *clientWriter) setConfirmPending(pending bool) {
	if was := w.confirmPending.Swap(pending); pending && !was {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.size > clientQueueLowMemory {
			w.cond.Broadcast()
		}
	}
}

// stopBlocking makes all current and future waits for queue space return immediately. Frames that
// are already queued are still written.
func (w *clientWriter) stopBlocking() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nonBlocking = true
	w.cond.Broadcast()
}

// inject queues frames that the sidecar has generated, without blocking. The worker receives them
// in a single write.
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

// queueDeliveries queues complete deliveries without blocking. It returns no error, because the
// writing goroutine detects a broken connection.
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

// add appends b to the queue and wakes the writing goroutine. w.mu must be held.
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

// idle returns the time since the last write to the worker.
func (w *clientWriter) idle() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastWrite)
}

// close makes the writing goroutine exit once it has flushed the queue, or after linger at the
// latest.
func (w *clientWriter) close(linger time.Duration) {
	_ = w.conn.SetWriteDeadline(time.Now().Add(linger))
	w.mu.Lock()
	w.closed = true
	w.cond.Broadcast()
	w.mu.Unlock()
}
