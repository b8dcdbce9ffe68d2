// Package logqueue stands between a sidecar and its standard error, so that a stalled reader of the log stalls no lease.
//
// Lines are written in order, as soon as the reader takes them. Only [Queue.Urgently] changes that order.
// A line that finds the queue full is dropped
// and counted. A process that crashes or is killed loses the lines that wait. At its exit, a sidecar waits 5 s for a stalled
// reader, and up to 30 s for a slow one.
//
// Without an audit file or database, a dropped line can be an audit event. A revocation through the API then takes effect, but
// answers lease_outcome_unknown.
package logqueue

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	// maxBytes bounds the lines that wait.
	maxBytes = 8 << 20
	// syncTimeout bounds the wait of [Queue.Sync].
	syncTimeout = 250 * time.Millisecond
	// [Queue.Close] gives up after closeRounds times closeStall, or when the reader takes no line in one of these rounds.
	closeStall  = 5 * time.Second
	closeRounds = 6
	// Urgent lines overtake a backlog of more than urgentBytes, and may exceed maxBytes by as much.
	urgentBytes = 16 << 10
)

// Queue is a writer of lines that never blocks. It is safe for concurrent use. Close it when done.
type Queue struct {
	to io.Writer

	mu      sync.Mutex
	changed sync.Cond
	// lines includes the line that is being written. size is their length in bytes.
	lines  [][]byte
	size   int
	closed bool
	// urgent counts the running calls of Urgently. lastUrgent is the value of written at which their lines have left.
	urgent     int
	lastUrgent uint64
	// written and dropped count lines. reported is the part of dropped that report has got.
	written, dropped, reported uint64
	report                     func(dropped uint64)
}

// New returns a queue that writes to a writer.
func New(to io.Writer) *Queue {
	q := &Queue{to: to, report: func(uint64) {}}
	q.changed.L = &q.mu
	go q.run()
	return q
}

// Unwrap returns the writer behind the queue.
func (q *Queue) Unwrap() io.Writer { return q.to }

// OnDropped sets the function that logs how many lines were dropped. It is called when half of the queue is free again.
func (q *Queue) OnDropped(report func(dropped uint64)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.report = report
}

// Write queues or drops one line. It implements [io.Writer].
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

// reserveIndex returns the index of the next line. q.mu must be held.
func (q *Queue) reserveIndex() int {
	at := len(q.lines)
	if q.urgent == 0 {
		return at
	}
	if q.size > urgentBytes {
		// The first line is being written, and earlier urgent lines stay ahead.
		at = int(max(q.lastUrgent, q.written+1) - q.written)
	}
	q.lastUrgent = q.written + uint64(at) + 1
	return at
}

// Urgently calls log, and waits until its lines have been written. They do not wait behind the backlog of a slow reader.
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

// run writes lines until the queue is closed. Each line gets its own write, so that the output of a worker that shares the
// pipe does not split a line.
func (q *Queue) run() {
	for line, ok := q.waitFirst(); ok; line, ok = q.waitFirst() {
		_, _ = q.to.Write(line) // there is no other place for this error
		q.reportDropped()
		q.removeFirst()
	}
}

// waitFirst waits for a line. It reports false once the queue is closed.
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

// Dropped counts all lines that were dropped.
func (q *Queue) Dropped() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}

// awaitWritten waits until so many lines have been written in all.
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

// Sync waits briefly until the lines in the queue have been written.
func (q *Queue) Sync() error { return q.flushWithin(syncTimeout) }

// progress counts the lines that were written, and those that wait.
func (q *Queue) progress() (written uint64, waiting int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.written, len(q.lines)
}

// Close writes the remaining lines while the reader takes them. A write that is stalled ends only with the process.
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

// SyncWriter is a writer that waits briefly for each line, unless the reader is behind. So a person sees the sidecar's line before
// the worker's reaction to it.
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
