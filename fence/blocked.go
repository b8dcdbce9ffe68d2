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

// BlockReason is the cause that blocks a lock.
type BlockReason string

// The causes that can block a lock.
const (
	BlockedBySidecar    BlockReason = "other_sidecar"
	BlockedByStore      BlockReason = "lease_store"
	BlockedByCouchDB    BlockReason = "couchdb"
	BlockedByRabbitMQ   BlockReason = "rabbitmq"
	BlockedByAlarm      BlockReason = "rabbitmq_alarm"
	BlockedByConnection BlockReason = "rabbitmq_connection"
	BlockedByQuarantine BlockReason = "quarantine"
)

// Text describes the cause in a sentence for operators.
func (w BlockReason) Text() string {
	return map[BlockReason]string{
		BlockedBySidecar:    "another sidecar has to finish accepted writes",
		BlockedByStore:      "the lease store is slow or unreachable, or delays writes after its restart",
		BlockedByCouchDB:    "CouchDB is unreachable, or refuses accepted writes from the sidecar's user",
		BlockedByRabbitMQ:   "RabbitMQ is unreachable, or refuses accepted messages from the sidecar's user",
		BlockedByAlarm:      "RabbitMQ is short of memory or disk and takes no messages",
		BlockedByConnection: "RabbitMQ may still deliver messages from an earlier connection",
		BlockedByQuarantine: "the quarantine of the lock is full; `fencerider quarantine retry` or `drop` makes room",
	}[w]
}

// BlockedError is the error of an [Replayer] that knows why it cannot continue.
type BlockedError struct{ Reason BlockReason }

// Error implements error.
func (e *BlockedError) Error() string { return e.Reason.Text() }

// blockReasonOf returns the cause that blocks an entry whose effector has failed.
func blockReasonOf(kind leaseclient.Kind, err error) BlockReason {
	w, known := errors.AsType[*BlockedError](err)
	switch {
	case known:
		return w.Reason
	case errors.Is(err, errNoReplayer):
		return BlockedBySidecar
	case kind == leaseclient.KindDocument:
		return BlockedByCouchDB
	}
	return BlockedByRabbitMQ
}

// Blocked is a lock whose new writes wait or are refused, as this process sees it.
type Blocked struct {
	LockKey  string
	Identity leaseclient.Identity
	For      BlockReason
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

// record records that a lock waits.
func (l *lockWaits) record(lockKey string, id leaseclient.Identity, cause BlockReason, own bool) {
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
	if cause != BlockedBySidecar {
		w.For = cause
	}
	w.Identity, w.seen, w.own = cmp.Or(id, w.Identity), now, w.own || own
}

// refresh records that a lock is still blocked, if it has a recorded wait.
func (l *lockWaits) refresh(lockKey string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.byLock[lockKey]; w != nil {
		w.seen = l.clock.Boot()
	}
}

// onSettled clears the wait of a lock whose settlement has made progress. A wait for a full quarantine
// stays, because settlement frees no room there.
func (l *lockWaits) onSettled(lockKey string) {
	l.clearIf(lockKey, func(w *lockWait) bool { return w.For != BlockedByQuarantine })
}

// onAccepted clears the wait of a lock that has accepted a commit. A wait for this process's own commits
// stays, because it may block only the other kind of commit.
func (l *lockWaits) onAccepted(lockKey string) {
	l.clearIf(lockKey, func(w *lockWait) bool { return !w.own || w.For == BlockedByQuarantine })
}

// clearIf forgets the wait of a lock if the wait is over.
func (l *lockWaits) clearIf(lockKey string, over func(*lockWait) bool) {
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
		if call := cmp.Or(q.pendingEndCall.Load(), q.pendingBeginCall.Load()); call != nil && now-call.since >= blockedAfter {
			slow[key] = Blocked{LockKey: key, Identity: call.identity, For: BlockedByStore, Time: now - call.since}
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
