package leases

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// contendedIdle replaces the idle time of a lease for writes while another sidecar waits. It is long enough for a
	// worker to read a document again after a conflict, and to repeat its write.
	contendedIdle = 25 * time.Millisecond
	// minHoldTime is how long a lease for writes takes new writes before it is drained, and between two attempts to drain it.
	minHoldTime = 100 * time.Millisecond
	// firstDrain is how long new writes wait at the first attempt to drain a lease. Each further attempt takes twice as
	// long, up to a quarter of [PoolOptions].Wait.
	firstDrain = 250 * time.Millisecond
)

// Watcher pushes the store's notices, and carries the reports of sidecars that wait for a lock.
type Watcher interface {
	WatchAs(ctx context.Context, instance string, onNotice func(leaseclient.Notice), onContention func(lockKey, waiter string)) error
	ReportContention(ctx context.Context, lockKey, waiter string) error
}

// contention is the state of a lease for writes for which another sidecar waits. All times are boot times.
type contention struct {
	// reported is set once another sidecar has reported that it waits.
	reported bool
	// From drainFrom until drainUntil, new writes wait, so that the running ones can end. The attempt is bounded,
	// because a running write can be a long upload, or a transaction that needs the lease for its next message.
	// Before the first attempt, drainUntil is the time of the acquisition.
	drainFrom, drainUntil time.Duration
	// released is when the lease has ended.
	released time.Duration
}

// draining reports whether the lease takes no new write.
func (c contention) draining(now time.Duration) bool {
	return c.reported && c.drainFrom <= now && now < c.drainUntil
}

// noticeWatcher is the [leaseclient.Watcher] of a manager. It also passes the reports of contention to the manager.
type noticeWatcher struct{ m *Manager }

// Watch implements [leaseclient.Watcher].
func (w noticeWatcher) Watch(ctx context.Context, f func(leaseclient.Notice)) error {
	return w.m.opts.Watcher.WatchAs(ctx, w.m.opts.Owner.InstanceID, f, w.m.onContention)
}

// onContention starts to give up the lease of a lock, if the pool has acquired that lease for writes.
func (m *Manager) onContention(lockKey, waiter string) {
	if waiter == m.opts.Owner.InstanceID {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.current {
		if l.ref.LockKey == lockKey && l.usage != nil && !l.usage.forJob && l.held() {
			m.markContended(l)
		}
	}
}

// markContended shortens the idle time of a lease, and plans the next attempt to drain it. The lock is held.
func (m *Manager) markContended(l *lease) {
	u, c, now := l.usage, &l.usage.contention, m.opts.Clock.Boot()
	length := firstDrain
	if c.reported {
		length = 2 * (c.drainUntil - c.drainFrom)
	} else {
		u.idleUntil -= m.opts.Pool.Idle - contendedIdle
	}
	if !c.reported || now >= c.drainUntil {
		c.reported, c.drainFrom = true, max(now, c.drainUntil+minHoldTime)
		c.drainUntil = c.drainFrom + min(length, m.opts.Pool.Wait/4)
	}
	m.releaseIfIdle(l)
}

// releaseIfIdleAfter checks a contended lease again after some time, since the regular checks are too far apart for it.
func (m *Manager) releaseIfIdleAfter(l *lease, d time.Duration) {
	time.AfterFunc(d, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.releaseIfIdle(l)
	})
}

// remainingYieldPause returns how long the pool still leaves a lock to the sidecars that have waited for it. The lock is held.
func (m *Manager) remainingYieldPause(id leaseclient.Identity) time.Duration {
	l := m.latest[id]
	if l == nil || l.usage == nil || !l.usage.contention.reported {
		return 0
	}
	return max(0, l.usage.contention.released+fence.YieldPause-m.opts.Clock.Boot())
}

// reportingStore is the store of the pool's acquirer. It reports contention after a conflict, unless the store has done so.
type reportingStore struct {
	Store
	m *Manager
}

// Acquire implements [leaseclient.Store].
func (s reportingStore) Acquire(ctx context.Context, r leaseclient.AcquireRequest) (*leaseclient.Acquired, error) {
	a, err := s.Store.Acquire(ctx, r)
	unreported := leaseclient.CodeOf(err) == leaseclient.CodeConflict && !errors.Is(err, leaseclient.ErrWaitKnown)
	if unreported && s.m.reportsContention(r.Identity) {
		ctx, cancel := context.WithTimeout(ctx, s.m.opts.Deadline)
		defer cancel()
		if err := s.m.opts.Watcher.ReportContention(ctx, r.Identity.LockKey(), s.m.opts.Owner.InstanceID); err != nil {
			s.m.log.Debug("the wait for a lease was not reported to its holder", zap.Error(err))
		}
	}
	return a, err
}

// reportsContention reports whether the holder of a lock is to be told of the pool's acquisition.
func (m *Manager) reportsContention(id leaseclient.Identity) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.pending[id]
	return m.opts.Watcher != nil && w != nil && m.opts.Clock.Boot() >= w.reportFrom
}
