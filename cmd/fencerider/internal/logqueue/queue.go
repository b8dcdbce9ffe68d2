// Package logqueue buffers a sidecar's log output on its way to standard error, so that a stalled
// log reader can't block lease operations.
//
// Lines are written in order, as fast as the reader accepts them. Only [Queue.Urgently] changes the
// order. When the queue is full, new lines are dropped and counted. Queued lines are lost if the
// process crashes or is killed. On a normal exit, the sidecar waits 5 s for a stalled reader, and
// up to 30 s for a slow one.
//
// If no audit file or audit database is configured, a dropped line may be an audit event. If that
// happens to a revocation requested through the API, the revocation still takes effect, but the API
// responds with lease_outcome_unknown.
package logqueue

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	// maxBytes limits the total size of the queued lines.
	maxBytes = 8 << 20
	// syncTimeout limits how long [Queue.Sync] waits.
	syncTimeout = 250 * time.Millisecond
	// [Queue.Close] waits for the reader for up to closeRounds rounds of closeStall each. It gives
	// up early if the reader accepts no line during a whole round.
	closeStall  = 5 * time.Second
	closeRounds = 6
	// urgentBytes is the backlog size above which urgent lines skip to the front of the queue.
	// Urgent lines may also exceed maxBytes by this amount.
	urgentBytes = 16 << 10
)

// Queue is an [io.Writer] for log lines that never blocks: it buffers each line and writes it in
// the background. It is safe for concurrent use. Call Close when done.
type Queue struct {
	to io.Writer

	mu      sync.Mutex
	changed sync.Cond
	// lines holds the queued lines, including the one currently being written. size is their total
	// length in bytes.
	lines  [][]byte
	size   int
	closed bool
	// urgent is the number of [Queue.Urgently] calls that are currently running their log function.
	// lastUrgent is the position of the most recent urgent line in the output. That line has been
	// written once the counter written reaches lastUrgent.
	urgent     int
	lastUrgent uint64
	// written and dropped are the total numbers of lines written and dropped. reported is how many
	// of the dropped lines have been passed to report so far.
	written, dropped, reported uint64
	report                     func(dropped uint64)
}

// New returns a queue that writes its lines to the writer to, from a background goroutine.
func New(to io.Writer) *Queue {
	q := &Queue{to: to, report: func(uint64) {}}
	q.changed.L = &q.mu
	go q.run()
	return q
}

// Unwrap returns the underlying writer.
func (q *Queue) Unwrap() io.Writer { return q.to }

// OnDropped sets the callback that reports how many lines were dropped. After lines have been
// dropped, the callback is called once the queue has drained to half of its capacity.
func (q *Queue) OnDropped(report func(dropped uint64)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.report = report
}

// Write queues one line, or drops it if the queue is full or closed. It implements [io.Writer], and
// never returns an error.
func (q *Queue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	limit := maxBytes
	if q.urgent > 0 {
		limit += urgentBytes
	}
	if q.size >= limit || q.closed {
		q.dropped++
		return len(line), nil
	}
	q.lines = slices.Insert(q.lines, q.reserveIndex(), slices.Clone(line))
	q.size += len(line)
	q.changed.Broadcast()
	return len(line), nil
}

// reserveIndex returns the index in q.lines at which to insert a new line. That is the end, unless
// the line is urgent and the backlog is large. q.mu must be held.
func (q *Queue) reserveIndex() int {
	at := len(q.lines)
	if q.urgent == 0 {
		return at
	}
	if q.size > urgentBytes {
		// Insert after the line that is currently being written, and after any earlier urgent
		// lines.
		at = int(max(q.lastUrgent, q.written+1) - q.written)
	}
	q.lastUrgent = q.written + uint64(at) + 1
	return at
}

// Urgently calls log, and waits until the lines that it logged have been written. If a slow reader
// has caused a large backlog, those lines skip ahead of it.
func (q *Queue) Urgently(ctx context.Context, log func()) error {
	q.mu.Lock()
	q.urgent++
	q.mu.Unlock()
	log()
	q.mu.Lock()
	q.urgent--
	last := q.lastUrgent
	q.mu.Unlock()
	return q.awaitWritten(ctx, last)
}

// run writes queued lines until the queue is closed. It writes each line with a separate call, so
// that output from a worker that shares the pipe can't land in the middle of a line.
func (q *Queue) run() {
	for line, ok := q.waitFirst(); ok; line, ok = q.waitFirst() {
		_, _ = q.to.Write(line) // There is nowhere to report a failure to write the log.
		q.reportDropped()
		q.removeFirst()
	}
}

// waitFirst blocks until the queue contains a line, and returns the first line without removing it.
// It returns false once the queue is closed.
func (q *Queue) waitFirst() ([]byte, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for !q.closed {
		if len(q.lines) > 0 {
			return q.lines[0], true
		}
		q.changed.Wait()
	}
	return nil, false
}

func (q *Queue) removeFirst() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.size -= len(q.lines[0])
	q.lines[0], q.lines = nil, q.lines[1:]
	q.written++
	q.changed.Broadcast()
}

func (q *Queue) reportDropped() {
	q.mu.Lock()
	count, report := q.dropped-q.reported, q.report
	due := count > 0 && q.size <= maxBytes/2
	if due {
		q.reported = q.dropped
	}
	q.mu.Unlock()
	if due {
		report(count)
	}
}

// Dropped returns the total number of lines dropped so far.
func (q *Queue) Dropped() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}

// awaitWritten waits until the total number of lines written reaches last, or ctx is done.
func (q *Queue) awaitWritten(ctx context.Context, last uint64) error {
	defer context.AfterFunc(ctx, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.changed.Broadcast()
	})()
	q.mu.Lock()
	defer q.mu.Unlock()
	for ; q.written < last; q.changed.Wait() {
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

func (q *Queue) flushWithin(limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	written, waiting := q.progress()
	return q.awaitWritten(ctx, written+uint64(waiting))
}

// Sync waits until the lines that are currently queued have been written, for at most 250 ms.
func (q *Queue) Sync() error { return q.flushWithin(syncTimeout) }

// progress returns the number of lines written so far, and the number still queued.
func (q *Queue) progress() (written uint64, waiting int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.written, len(q.lines)
}

// Close flushes the remaining lines for as long as the reader keeps accepting them, up to 30 s, and
// then closes the queue. It can't interrupt a stalled write, which may block its goroutine until
// the process exits.
func (q *Queue) Close() {
	for range closeRounds {
		before, _ := q.progress()
		_ = q.flushWithin(closeStall)
		if written, waiting := q.progress(); waiting == 0 || written == before {
			break
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.changed.Broadcast()
}

// SyncWriter wraps a [Queue] and waits briefly for each line to be written, unless there is already
// a backlog. In a shared terminal, a sidecar's log line then appears before any output that the
// worker prints in response.
type SyncWriter struct{ *Queue }

// Write implements [io.Writer].
func (w SyncWriter) Write(line []byte) (int, error) {
	_, waiting := w.progress()
	n, err := w.Queue.Write(line)
	if waiting == 0 {
		_ = w.Sync()
	}
	return n, err
}
