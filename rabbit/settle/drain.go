package settle

import (
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// DrainTime is the longest that a sidecar waits for earlier broker connections to close before it
// replays their messages. Only time during which RabbitMQ accepts messages counts.
//
// That is long enough. If the original sidecar is running, it has cut its connection or received
// its confirms before the wait begins. If it has stopped, RabbitMQ closes its connection within
// three heartbeats. A connection may still appear open after that, because its presence queue still
// exists. Such a connection either has no pending messages for this lock, or is on a node that is
// down.
const DrainTime = 3 * upstream.Heartbeat * time.Second

// maxDrains limits the number of locks for which [drains] records a wait. If a lock's record is
// evicted, its wait starts over.
const maxDrains = 10_000

// drain tracks how long one lock has been waiting for earlier broker connections to close. The wait
// spans several settlement attempts, and covers all of the lock's earlier connections at once.
type drain struct {
	since time.Time
	// covers is when the wait started, on the lease store's clock. Messages that were accepted
	// after that time need a new wait.
	covers leaseclient.StoreTime
}

// drains tracks, by lock key, the waits for earlier broker connections to close. The zero value is
// ready to use, and is safe for concurrent use.
type drains struct {
	mu     sync.Mutex
	byLock map[string]drain
}

// start records that the lock of log entry e has been waiting for earlier connections to close,
// beginning at since. It does nothing if the lock already has a wait that began after e was
// accepted. now is the current time on the lease store's clock.
func (d *drains) start(e leaseclient.Entry, now leaseclient.StoreTime, since time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if w, ok := d.byLock[e.LockKey]; ok && e.AcceptedAt <= w.covers {
		return
	}
	if d.byLock == nil || len(d.byLock) >= maxDrains {
		d.byLock = make(map[string]drain)
	}
	d.byLock[e.LockKey] = drain{since, max(now, e.AcceptedAt)}
}

// elapsed reports whether a log entry has waited at least [DrainTime] for earlier connections to
// close.
func (d *drains) elapsed(e leaseclient.Entry) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	w, ok := d.byLock[e.LockKey]
	return ok && e.AcceptedAt <= w.covers && time.Since(w.since) >= DrainTime
}

// reset discards the time that a lock has waited so far. It is called when the broker isn't
// accepting messages: such a broker isn't reading from earlier connections either, so the elapsed
// time must not count.
func (d *drains) reset(lockKey string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byLock, lockKey)
}
