package proxy

import (
	"sync"

	"github.com/starintel/fencerider/leaseclient"
)

// eventQueue has the lines that wait for one reader of events. All readers share the bytes of a line. Leases can be bound to a
// reader, so it implements [leases.Conn].
type eventQueue struct {
	// may says which leases the reader may hear of; nil means all.
	may func(leaseclient.Identity) bool

	mu      sync.Mutex
	changed sync.Cond
	lines   [][]byte
	closed  bool
}

func newEventQueue(may func(leaseclient.Identity) bool) *eventQueue {
	q := &eventQueue{may: may}
	q.changed.L = &q.mu
	return q
}

// Ended implements [leases.Conn]. The hub reports the end of a reader with onGone.
func (*eventQueue) Ended() bool { return false }

// push queues a line, unless limit lines wait already or the queue is closed.
func (q *eventQueue) push(line []byte, limit int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || len(q.lines) >= limit {
		return false
	}
	q.lines = append(q.lines, line)
	q.changed.Signal()
	return true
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
	q.lines[0], q.lines = nil, q.lines[1:]
	return line, true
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
	q.lines = nil
}
