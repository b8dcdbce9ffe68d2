package settle

import (
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// DrainTime is how long settlement waits for earlier connections to close, counted while RabbitMQ
// accepts messages. A running sidecar has cut its connection or got its confirms before the wait
// begins. RabbitMQ closes the connection of a stopped sidecar within three heartbeats. So a presence
// queue that lasts longer belongs to a connection without pending messages of this lock, or to a node
// that is down.
const DrainTime = 3 * upstream.Heartbeat * time.Second

// maxDrains bounds the locks whose waits are remembered. A wait that was dropped begins again.
const maxDrains = 10_000

// drain is one lock's wait for earlier connections to close. It spans several attempts at settlement,
// and applies to all connections of the lock at once.
type drain struct {
	since time.Time
	// covers is the store's time at the start of the wait. Later messages need a wait of their own.
	covers leaseclient.StoreTime
}

// drains are the waits for earlier connections, by lock. The zero value is safe for concurrent use.
type drains struct {
	mu     sync.Mutex
	byLock map[string]drain
}

// start begins the wait for an entry, unless a wait covers the entry. now is the store's time.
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

// elapsed reports whether an entry has waited for DrainTime.
func (d *drains) elapsed(e leaseclient.Entry) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	w, ok := d.byLock[e.LockKey]
	return ok && e.AcceptedAt <= w.covers && time.Since(w.since) >= DrainTime
}

// reset resets the wait of a lock. A broker that accepts no messages does not read earlier
// connections either, so the elapsed time does not count.
func (d *drains) reset(lockKey string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byLock, lockKey)
}
