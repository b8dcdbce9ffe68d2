package proxy

import (
	"sync"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// eventQueue has the lines that wait for one reader of events. All readers share the bytes of a line. Leases can be bound to a
// reader, so it implements [leases.Conn].
type eventQueue struct {
	// allowed says which leases the reader may hear of; nil means all.
	allowed func(leaseclient.Identity) bool

	mu      sync.Mutex
	changed sync.Cond
	lines   []queuedLine
	closed  bool
	// heartbeats counts the heartbeats. losses has, for each waiting line that reports a loss, that count at its arrival.
	heartbeats int
	losses     []int
}

// queuedLine is an encoded event. loss is set if the event tells a worker to stop.
type queuedLine struct {
	text   []byte
	isLoss bool
}

// newQueuedLine encodes an event for the queues.
func newQueuedLine(e control.Event) queuedLine {
	return queuedLine{encodeEvent(e), e.Event == control.EventLost || e.Event == control.EventRestart || e.JobLost}
}

func newEventQueue(allowed func(leaseclient.Identity) bool) *eventQueue {
	q := &eventQueue{allowed: allowed}
	q.changed.L = &q.mu
	return q
}

// Ended implements [leases.Conn]. The hub reports the end of a reader with onDisconnect.
func (*eventQueue) Ended() bool { return false }

// push queues a line, unless limit lines wait already or the queue is closed.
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

// countHeartbeat counts a heartbeat, and reports whether a loss has waited for [maxLossDelayHeartbeats] of them.
func (q *eventQueue) countHeartbeat() (overdue bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.heartbeats++
	return len(q.losses) > 0 && q.heartbeats-q.losses[0] >= maxLossDelayHeartbeats
}

// next waits for a line. It reports false when the queue is closed and empty.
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

// close ends the queue after the lines that wait.
func (q *eventQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.changed.Signal()
}

// discard frees the lines that wait.
func (q *eventQueue) discard() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lines, q.losses = nil, nil
}
