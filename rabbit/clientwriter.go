package rabbit

import (
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Bounds of the queue to the worker, in bytes.
const (
	// clientQueueSoft is the size from which on the broker reader waits for a slow worker.
	clientQueueSoft = 8 << 20
	// clientQueueCrowded takes the place of clientQueueSoft while jobs crowd the memory of the process.
	clientQueueCrowded = 64 << 10
	// clientQueueHard is the size at which a worker that does not read loses its connection. The
	// sidecar adds its own frames past clientQueueSoft: if it waited for room, it could wait for the
	// very worker that waits for the sidecar.
	clientQueueHard = 64 << 20
)

// errSlowWorker ends a connection whose worker does not read.
var errSlowWorker = errors.New("worker does not read what the sidecar has for it")

// clientWriter is the queue of frames for the worker, and writes them. Frames of the broker keep
// their order. Frames of the sidecar's own wait until no content of the broker is half written on
// their channel.
type clientWriter struct {
	conn net.Conn
	// onBytes is called with the number of bytes that were written.
	onBytes func(in, out int)
	// budget is the memory of the process. unwritten counts the bytes of the queue and of the present write.
	budget    *budget.Budget
	unwritten atomic.Int64

	mu    sync.Mutex
	cond  *sync.Cond
	queue net.Buffers
	size  int
	// left has, by channel, how many bytes of the broker's unfinished content are still to come. It is
	// -1 while the content header is still to come.
	left map[uint16]int64
	// pending are frames of the sidecar that wait, by channel, for the end of such a content. held is
	// their size together.
	pending map[uint16][]byte
	held    int
	// eager is set while the broker reader must go on past the soft bound, since a confirm may come
	// behind the deliveries that a slow worker does not read.
	eager atomic.Bool
	// loose is set when the broker is gone. Nobody waits for room from then on.
	loose  bool
	closed bool
	err    error
	wrote  time.Time
}

// newClientWriter returns an empty queue. Its method write must run in a goroutine, which close
// ends.
func newClientWriter(c net.Conn, onBytes func(in, out int)) *clientWriter {
	w := &clientWriter{
		conn: c, onBytes: onBytes, left: make(map[uint16]int64), pending: make(map[uint16][]byte), wrote: time.Now(),
	}
	w.cond = sync.NewCond(&w.mu)
	return w
}

// push adds a frame of the broker. When the worker cannot get it, its reader is interrupted.
func (w *clientWriter) push(f wire.Frame) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.closed || w.loose {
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
			w.held -= len(p)
			w.add(p)
		}
	}
}

// crowded reports whether a frame of the broker has to wait; the lock is held.
func (w *clientWriter) crowded() bool {
	// Held deliveries do not count; the prefetch bounds them. They wait for leases, and the worker that has such a
	// lease may need an answer of the broker before it can release it.
	return w.size+w.held > clientQueueHard || w.long() && !w.eager.Load()
}

// long reports whether the queue is above its soft bound; the lock is held.
func (w *clientWriter) long() bool {
	return w.size > clientQueueSoft || w.size > clientQueueCrowded && w.budget.CrowdedByJobs()
}

// awaitRoom has the broker reader wait for a slow worker.
func (w *clientWriter) awaitRoom() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.crowded() && !w.loose && !w.closed && w.err == nil {
		w.cond.Wait()
	}
}

// room waits until the queue is below its soft bound.
func (w *clientWriter) room() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.long() && !w.loose && !w.closed && w.err == nil {
		w.cond.Wait()
	}
}

// inContent reports whether a content of the broker is half written on a channel. The rest of it
// must follow even if the channel has ended, or the worker could read no further frame of the
// channel.
func (w *clientWriter) inContent(channel uint16) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, open := w.left[channel]
	return open
}

// setEager notes whether a confirm is to come.
func (w *clientWriter) setEager(eager bool) {
	if was := w.eager.Swap(eager); eager && !was {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.size > clientQueueCrowded {
			w.cond.Broadcast()
		}
	}
}

// loosen ends all waiting for room. The queue is still written.
func (w *clientWriter) loosen() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loose = true
	w.cond.Broadcast()
}

// inject adds frames of the sidecar without waiting. They go to the worker in one write.
func (w *clientWriter) inject(channel uint16, frames []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.closed {
		return net.ErrClosed
	}
	if w.size+w.held > clientQueueHard {
		return errSlowWorker
	}
	w.place(channel, frames)
	return nil
}

// hand adds whole deliveries without waiting. It reports no error, since the goroutine that writes to the worker
// notices it.
func (w *clientWriter) hand(channel uint16, deliveries [][]byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil && !w.closed {
		for _, frames := range deliveries {
			w.place(channel, frames)
		}
	}
}

// place adds frames, or has them wait while a content is half written on their channel. The lock is
// held.
func (w *clientWriter) place(channel uint16, frames []byte) {
	if _, open := w.left[channel]; open {
		w.pending[channel] = append(w.pending[channel], frames...)
		w.held += len(frames)
		return
	}
	w.add(frames)
}

// add appends to the queue; the lock is held.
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
		wrote, err := q.WriteTo(w.conn)
		w.unwritten.Add(-int64(n))
		w.onBytes(0, int(wrote))
		w.mu.Lock()
		w.wrote = time.Now()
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
	return time.Since(w.wrote)
}

// close ends the goroutine that writes when the queue is written, at the latest after linger.
func (w *clientWriter) close(linger time.Duration) {
	_ = w.conn.SetWriteDeadline(time.Now().Add(linger))
	w.mu.Lock()
	w.closed = true
	w.cond.Broadcast()
	w.mu.Unlock()
}
