package fence

import (
	"sync"
	"sync/atomic"

	"github.com/starintel/fencerider/leaseclient"
)

// lockQueue is the coordinator's state for one lock. It holds the waiting Begin calls in order, and
// tracks the settlements that new commits must wait for. It exists only while the lock is in use.
type lockQueue struct {
	lockKey string
	// users is the queue's reference count. It is guarded by Coordinator.mu.
	users int
	// pendingBeginCall is the Begin request that is waiting for the store's reply. pendingEndCall
	// is a refused write that is waiting for the store to record its outcome. Either may be nil.
	pendingBeginCall, pendingEndCall atomic.Pointer[storeCall]

	mu sync.Mutex
	// pending holds the Begins that haven't been sent to the store yet, in arrival order. hasLeader
	// is set while one Begin is the leader, which builds and sends the next request.
	pending   []*pendingBegin
	hasLeader bool
	// held counts the holds that block new commits, for each kind of commit (documents or
	// messages). A hold lasts while earlier commits are being finished or cancelled; see
	// [lockQueue.hold]. changed is closed and replaced whenever a count drops.
	held    map[leaseclient.Kind]int
	changed chan struct{}
	// settling is closed when the most recently queued settlement of abandoned commits has
	// finished.
	settling chan struct{}
	// takeover is the running background task that finishes the commits that earlier writers left
	// in the log, or nil. All of the lock's Begin calls wait for that same task.
	takeover *takeover
}

// retainQueue returns a lock's queue, creating it if necessary, and increments its reference count.
// Every call must be paired with a call to releaseQueue.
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

// releaseQueue decrements a queue's reference count, and deletes the queue once no caller or
// settlement is using it.
func (c *Coordinator) releaseQueue(q *lockQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q.users--
	if q.users == 0 && q.idle() {
		delete(c.queues, q.lockKey)
	}
}

// inUse reports whether a Begin or a settlement is in progress for the lock.
func (c *Coordinator) inUse(lockKey string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queues[lockKey] != nil
}

// idle reports whether the lock has no settlement in progress.
func (q *lockQueue) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.held) == 0 && q.takeover == nil
}

// hold blocks the lock's new commits of the given kind until the returned function is called.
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

// nextSettlement serializes the settlements of a lock's abandoned commits. The caller must wait for
// before to be closed, run its settlement, and then close done.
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
