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

// BlockReason identifies what the writes of a blocked lock are waiting for.
type BlockReason string

// The reasons why a lock's writes can be blocked.
const (
	BlockedBySidecar    BlockReason = "other_sidecar"
	BlockedByStore      BlockReason = "lease_store"
	BlockedByCouchDB    BlockReason = "couchdb"
	BlockedByRabbitMQ   BlockReason = "rabbitmq"
	BlockedByAlarm      BlockReason = "rabbitmq_alarm"
	BlockedByConnection BlockReason = "rabbitmq_connection"
	BlockedByQuarantine BlockReason = "quarantine"
)

// Text returns a description of the reason for operators.
func (w BlockReason) Text() string {
	return map[BlockReason]string{
		BlockedBySidecar:    "waiting for another sidecar to finish earlier writes to this key",
		BlockedByStore:      "the lease store is slow or unreachable, or is pausing writes after a restart",
		BlockedByCouchDB:    "CouchDB is unreachable, or does not allow the sidecar's user to finish earlier writes",
		BlockedByRabbitMQ:   "RabbitMQ is unreachable, or does not allow the sidecar's user to publish earlier messages",
		BlockedByAlarm:      "RabbitMQ is short of memory or disk space and is blocking publishers",
		BlockedByConnection: "waiting for an earlier RabbitMQ connection to close, because its messages may still arrive",
		BlockedByQuarantine: "this key's quarantine is full; free up space with `fencerider quarantine retry` or `drop`",
	}[w]
}

// BlockedError is returned by a [Replayer] that can't make progress and knows the reason.
type BlockedError struct{ Reason BlockReason }

// Error implements error.
func (e *BlockedError) Error() string { return e.Reason.Text() }

// blockReasonOf returns the reason to report when the replayer for a kind of commit has failed with
// err.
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

// Blocked describes a lock whose new writes are waiting or being refused, as seen by this process.
type Blocked struct {
	LockKey  string
	Identity leaseclient.Identity
	For      BlockReason
	// Time is how long the lock has made no progress.
	Time time.Duration
}

const (
	// blockedAfter is how long a lock's writes must wait before the lock is reported as blocked.
	// Shorter waits are normal when a lease changes hands.
	blockedAfter = time.Second
	// blockedStale is how long a lock is still reported as blocked after this process last observed
	// the wait. The report expires because another sidecar or an operator may have unblocked the
	// lock.
	blockedStale = 30 * time.Second
	// maxBlocked limits how many blocked locks are tracked.
	maxBlocked = 10_000
)

// lockWait records why one lock is blocked. since and seen are the boot-clock times at which the
// wait was first and last observed.
type lockWait struct {
	Blocked
	since, seen time.Duration
	// own is set if the lock is waiting for this process to finish commits that it passed to
	// [Gate.Abandon]. Such a wait blocks only one kind of commit (documents or messages).
	own bool
}

// lockWaits tracks which locks are blocked, and why. It is used only for status reporting.
type lockWaits struct {
	clock  leaseclient.Clock
	mu     sync.Mutex
	byLock map[string]*lockWait
}

// record marks a lock as blocked for the given cause. own is true if the lock is waiting for writes
// that this process accepted and then passed to [Gate.Abandon], as opposed to another process's
// writes.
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
	// If the lock's unfinished commits keep failing, the sidecars take turns retrying them. While
	// another sidecar has its turn, this one only sees BlockedBySidecar. Don't let that overwrite
	// the real cause of the failure.
	if cause != BlockedBySidecar {
		w.For = cause
	}
	w.Identity, w.seen, w.own = cmp.Or(id, w.Identity), now, w.own || own
}

// refresh marks a lock's recorded wait, if there is one, as still current.
func (l *lockWaits) refresh(lockKey string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.byLock[lockKey]; w != nil {
		w.seen = l.clock.Boot()
	}
}

// onSettled marks a lock as unblocked after some of its unfinished commits have been finished. A
// lock stays blocked if its quarantine (where undeliverable writes wait for an operator) is full,
// because finishing commits frees no space there.
func (l *lockWaits) onSettled(lockKey string) {
	l.clearIf(lockKey, func(w *lockWait) bool { return w.For != BlockedByQuarantine })
}

// onAccepted marks a lock as unblocked after the store has accepted one of its commits. The lock
// stays blocked if it is waiting for commits that this process passed to [Gate.Abandon]. That wait
// affects only documents or only messages, and the accepted commit may be of the other kind.
func (l *lockWaits) onAccepted(lockKey string) {
	l.clearIf(lockKey, func(w *lockWait) bool { return !w.own || w.For == BlockedByQuarantine })
}

// clearIf deletes a lock's recorded wait if over returns true for it.
func (l *lockWaits) clearIf(lockKey string, over func(*lockWait) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.byLock[lockKey]; w != nil && over(w) {
		delete(l.byLock, lockKey)
	}
}

// storeCall describes a Begin or End call that is waiting for the store's reply. since is when the
// wait started, on the boot clock.
type storeCall struct {
	identity leaseclient.Identity
	since    time.Duration
}

// slowCalls returns, by lock key, the locks whose current call to the store has been waiting for at
// least blockedAfter. The call is either a Begin, or an End that records a refused write. Even a
// healthy store can be this slow. After a restart, it delays a Begin under an adopted lease (one
// that another process acquired) until that process has renewed the lease.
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

// Blocked returns the blocked locks, with the longest wait first.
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
