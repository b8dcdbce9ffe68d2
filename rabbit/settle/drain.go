package settle

import (
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// DrainTime is the longest that settlement waits for earlier connections to close. Only time during
// which RabbitMQ accepts messages counts.
//
// A running sidecar has either cut its connection or received its confirms before the wait begins,
// and RabbitMQ closes a stopped sidecar's connection within three heartbeats. If a connection's
// presence queue still exists after that, the connection has no pending messages for this lock, or
// its node is down.
const DrainTime = 3 * upstream.Heartbeat * time.Second

// maxDrains limits how many locks have their waits for earlier connections tracked. If a lock's
// record is evicted, its wait starts over.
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

// start records that e's lock has been waiting since the given time, unless an existing wait
// already covers e. now is the current time on the lease store's clock.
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
