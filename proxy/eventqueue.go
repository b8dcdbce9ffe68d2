package proxy

import (
	"sync"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// eventQueue buffers the encoded events that haven't been sent to one reader yet. The bytes of an
// event are shared among all readers' queues. It implements [leases.Conn], so that leases can be
// bound to the reader's connection.
type eventQueue struct {
	// allowed reports whether the reader may receive events about leases on an identity. If it is
	// nil, the reader receives all events.
	allowed func(leaseclient.Identity) bool

	mu      sync.Mutex
	changed sync.Cond
	lines   []queuedLine
	closed  bool
	// heartbeats counts the heartbeat events published so far. losses has one entry for each queued
	// line that reports a lost lease. The entry is the heartbeat count at which the line was
	// queued, which shows how long the line has been waiting.
	heartbeats int
	losses     []int
}

// queuedLine is an encoded event. isLoss is set if the event tells a worker to stop its work,
// because a lease was lost or the worker must restart.
type queuedLine struct {
	text   []byte
	isLoss bool
}

// newQueuedLine encodes an event so that it can be added to the readers' queues.
func newQueuedLine(e control.Event) queuedLine {
	return queuedLine{encodeEvent(e), e.Event == control.EventLost || e.Event == control.EventRestart || e.JobLost}
}

func newEventQueue(allowed func(leaseclient.Identity) bool) *eventQueue {
	q := &eventQueue{allowed: allowed}
	q.changed.L = &q.mu
	return q
}

// Ended implements [leases.Conn]. It always returns false, because the hub reports a reader's
// disconnection through its onDisconnect callback instead.
func (*eventQueue) Ended() bool { return false }

// push appends a line to the queue. It returns false, without appending, if the queue is closed or
// already holds limit lines.
func (q *eventQueue) push(line queuedLine, limit int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || len(q.lines) >= limit {
		return false
	}
	q.lines = append(q.lines, line)
	if line.isLoss {
		q.losses = append(q.losses, q.heartbeats)
	}
	q.changed.Signal()
	return true
}

// countHeartbeat records a heartbeat event. It reports whether a line about a lost lease has now
// been in the queue for [maxLossDelayHeartbeats] heartbeats or more.
func (q *eventQueue) countHeartbeat() (overdue bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.heartbeats++
	return len(q.losses) > 0 && q.heartbeats-q.losses[0] >= maxLossDelayHeartbeats
}

// next removes and returns the oldest line, blocking until there is one. It returns false once the
// queue is closed and empty.
func (q *eventQueue) next() ([]byte, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) == 0 {
		if q.closed {
			return nil, false
		}
		q.changed.Wait()
	}
	line := q.lines[0]
	q.lines[0], q.lines = queuedLine{}, q.lines[1:]
	if line.isLoss {
		q.losses = q.losses[1:]
	}
	return line.text, true
}

// close stops the queue from accepting lines. Lines that are already queued can still be read.
func (q *eventQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.changed.Signal()
}

// discard drops all queued lines.
func (q *eventQueue) discard() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lines, q.losses = nil, nil
}
