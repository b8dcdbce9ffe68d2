package fence

import (
	"sync"
	"sync/atomic"

	"github.com/starintel/fencerider/leaseclient"
)

// lockQueue is the coordinator's state for one lock while it is in use: the waiting
// Begins in their order, and the settlements that new commits must wait for.
type lockQueue struct {
	lockKey string
	// users counts the callers that use the queue. The coordinator guards it.
	users int
	// pendingBeginCall is the Begin that waits for the store's reply, or nil. ending is a refusal that
	// waits until the store has its ending.
	pendingBeginCall, pendingEndCall atomic.Pointer[storeCall]

	mu sync.Mutex
	// pending holds the Begins that were not sent to the store yet, in the order in
	// which they came. led is set while one Begin is the leader: it builds the next
	// request.
	pending   []*pendingBegin
	hasLeader bool
	// held counts, by kind, the settlements that must end before new commits of that
	// kind begin. changed is closed and renewed when a count falls.
	held    map[leaseclient.Kind]int
	changed chan struct{}
	// settling is closed when the last settlement of abandoned commits has ended.
	settling chan struct{}
	// takeover is the running settlement of earlier writers' commits, or nil. All
	// Begins of the lock wait for the same one.
	takeover *takeover
}

// retainQueue returns the queue of a lock. Every call is paired with leave.
func (c *Coordinator) retainQueue(lockKey string) *lockQueue {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := c.queues[lockKey]
	if q == nil {
		q = &lockQueue{lockKey: lockKey, held: make(map[leaseclient.Kind]int), changed: make(chan struct{})}
		c.queues[lockKey] = q
	}
	q.users++
	return q
}

// releaseQueue forgets a queue that nobody uses.
func (c *Coordinator) releaseQueue(q *lockQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q.users--
	if q.users == 0 && q.idle() {
		delete(c.queues, q.lockKey)
	}
}

// inUse reports whether a Begin or a settlement uses the queue of a lock.
func (c *Coordinator) inUse(lockKey string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queues[lockKey] != nil
}

// idle reports whether no settlement uses the queue.
func (q *lockQueue) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.held) == 0 && q.takeover == nil
}

// hold keeps new commits of a kind waiting until the returned function is called.
func (q *lockQueue) hold(kind leaseclient.Kind) func() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held[kind]++
	return sync.OnceFunc(func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.held[kind]--
		if q.held[kind] == 0 {
			delete(q.held, kind)
		}
		close(q.changed)
		q.changed = make(chan struct{})
	})
}

// nextSettlement queues a settlement of abandoned commits behind the previous one.
// The settlement waits for before, and closes done when it has ended.
func (q *lockQueue) nextSettlement() (before <-chan struct{}, done chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	done = make(chan struct{})
	before, q.settling = q.settling, done
	if before == nil {
		none := make(chan struct{})
		close(none)
		before = none
	}
	return before, done
}
