package fence

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Wait is the cause that blocks a lock.
type Wait string

// The causes that can block a lock.
const (
	ForSidecar    Wait = "other_sidecar"
	ForStore      Wait = "lease_store"
	ForCouchDB    Wait = "couchdb"
	ForRabbitMQ   Wait = "rabbitmq"
	ForAlarm      Wait = "rabbitmq_alarm"
	ForConnection Wait = "rabbitmq_connection"
	ForQuarantine Wait = "quarantine"
)

// Text describes the cause in a sentence for operators.
func (w Wait) Text() string {
	return map[Wait]string{
		ForSidecar:    "another sidecar has to finish accepted writes",
		ForStore:      "the lease store is slow or unreachable, or delays writes after its restart",
		ForCouchDB:    "CouchDB is unreachable, or refuses accepted writes from the sidecar's user",
		ForRabbitMQ:   "RabbitMQ is unreachable, or refuses accepted messages from the sidecar's user",
		ForAlarm:      "RabbitMQ is short of memory or disk and takes no messages",
		ForConnection: "RabbitMQ may still deliver messages from an earlier connection",
		ForQuarantine: "the quarantine of the lock is full; `fencerider quarantine retry` or `drop` makes room",
	}[w]
}

// WaitError is the error of an [Effector] that knows why it cannot continue.
type WaitError struct{ For Wait }

// Error implements error.
func (e *WaitError) Error() string { return e.For.Text() }

// waitOf returns the cause that blocks an entry whose effector has failed.
func waitOf(kind leaseclient.Kind, err error) Wait {
	w, known := errors.AsType[*WaitError](err)
	switch {
	case known:
		return w.For
	case errors.Is(err, errNoEffector):
		return ForSidecar
	case kind == leaseclient.KindDocument:
		return ForCouchDB
	}
	return ForRabbitMQ
}

// Blocked is a lock whose new writes wait or are refused, as this process sees it.
type Blocked struct {
	LockKey  string
	Identity leaseclient.Identity
	For      Wait
	// Time is how long the lock has made no progress.
	Time time.Duration
}

const (
	// blockedAfter is how long a lock waits before it counts as blocked. Shorter waits are part of a handover.
	blockedAfter = time.Second
	// blockedStale is how long a wait is shown after this process has last seen it. Another sidecar or
	// an operator may have ended the wait since.
	blockedStale = 30 * time.Second
	// maxBlocked bounds the waits that are remembered.
	maxBlocked = 10_000
)

// lockWait is the recorded wait of one lock. since and seen are boot times.
type lockWait struct {
	Blocked
	since, seen time.Duration
	// own is set when this process settles commits of its own. Commits of the other kind pass meanwhile.
	own bool
}

// lockWaits are the waits of all locks. They are for display only.
type lockWaits struct {
	clock  leaseclient.Clock
	mu     sync.Mutex
	byLock map[string]*lockWait
}

// note records that a lock waits.
func (l *lockWaits) note(lockKey string, id leaseclient.Identity, cause Wait, own bool) {
	now := l.clock.Boot()
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.byLock[lockKey]
	if w == nil || now-w.seen > blockedStale {
		if len(l.byLock) >= maxBlocked {
			clear(l.byLock)
		}
		w = &lockWait{Blocked: Blocked{LockKey: lockKey, For: cause}, since: now}
		l.byLock[lockKey] = w
	}
	// Failing settlers take turns with the claim. Keep the cause of their failure, which says more than
	// "another sidecar".
	if cause != ForSidecar {
		w.For = cause
	}
	w.Identity, w.seen, w.own = cmp.Or(id, w.Identity), now, w.own || own
}

// lasts records that a lock is still blocked, if it has a recorded wait.
func (l *lockWaits) lasts(lockKey string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.byLock[lockKey]; w != nil {
		w.seen = l.clock.Boot()
	}
}

// settled clears the wait of a lock whose settlement has made progress. A wait for a full quarantine
// stays, because settlement frees no room there.
func (l *lockWaits) settled(lockKey string) {
	l.end(lockKey, func(w *lockWait) bool { return w.For != ForQuarantine })
}

// accepted clears the wait of a lock that has accepted a commit. A wait for this process's own commits
// stays, because it may block only the other kind of commit.
func (l *lockWaits) accepted(lockKey string) {
	l.end(lockKey, func(w *lockWait) bool { return !w.own || w.For == ForQuarantine })
}

// end forgets the wait of a lock if the wait is over.
func (l *lockWaits) end(lockKey string, over func(*lockWait) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.byLock[lockKey]; w != nil && over(w) {
		delete(l.byLock, lockKey)
	}
}

// storeCall is a Begin or an ending that the store has not decided yet. since is a boot time.
type storeCall struct {
	identity leaseclient.Identity
	since    time.Duration
}

// slowCalls returns the locks whose Begin or refusal waits for the store, by lock key. After a restart, the store delays
// the Begin of an adopter until the holder has renewed the lease.
func (c *Coordinator) slowCalls(now time.Duration) map[string]Blocked {
	c.mu.Lock()
	defer c.mu.Unlock()
	slow := make(map[string]Blocked)
	for key, q := range c.queues {
		if call := cmp.Or(q.ending.Load(), q.asking.Load()); call != nil && now-call.since >= blockedAfter {
			slow[key] = Blocked{LockKey: key, Identity: call.identity, For: ForStore, Time: now - call.since}
		}
	}
	return slow
}

// Blocked returns the locks that are blocked, the longest wait first.
func (c *Coordinator) Blocked() []Blocked {
	now := c.opts.Clock.Boot()
	blocked := c.slowCalls(now)
	c.waits.mu.Lock()
	defer c.waits.mu.Unlock()
	maps.DeleteFunc(c.waits.byLock, func(_ string, w *lockWait) bool { return now-w.seen > blockedStale })
	for _, w := range c.waits.byLock {
		w.Time = now - w.since
		if w.Time >= blockedAfter {
			blocked[w.LockKey] = w.Blocked
		}
	}
	out := slices.Collect(maps.Values(blocked))
	slices.SortFunc(out, func(a, b Blocked) int { return cmp.Or(cmp.Compare(b.Time, a.Time), cmp.Compare(a.LockKey, b.LockKey)) })
	return out
}
