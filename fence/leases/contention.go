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
	// contendedIdle is the shorter idle timeout that applies to a lease acquired for writes while
	// another sidecar is waiting for it. It is long enough for a worker to reread a document after
	// a conflict and retry its write.
	contendedIdle = 25 * time.Millisecond
	// minHoldTime is how long a lease keeps accepting new writes after it is acquired, even if
	// another sidecar is waiting for it. After that, the sidecar drains the lease: it delays new
	// writes so that the lease can be released. If draining fails, the lease accepts writes for
	// this long again.
	minHoldTime = 100 * time.Millisecond
	// firstDrain is how long the sidecar delays new writes the first time it tries to free a lease
	// that another sidecar is waiting for. The delay lets the writes in flight finish. It doubles
	// with each further try, up to a quarter of [PoolOptions].Wait.
	firstDrain = 250 * time.Millisecond
)

// Watcher subscribes to the lease store's notifications. It also lets a sidecar that is waiting for
// a lock notify the lock's holder.
type Watcher interface {
	WatchAs(ctx context.Context, instance string, onNotice func(leaseclient.Notice), onContention func(lockKey, waiter string)) error
	ReportContention(ctx context.Context, lockKey, waiter string) error
}

// contention tracks the draining of a lease that was acquired for writes, once another sidecar is
// waiting for its lock. All times are durations since boot.
type contention struct {
	// reported is set once another sidecar has reported that it is waiting for the lock.
	reported bool
	// New writes are delayed between drainFrom and drainUntil, so that the writes in flight can
	// finish and the lease can be released. This window is limited, because a write in flight can
	// be a long upload, or a transaction that needs the lease for its next message. Before the
	// first window, drainUntil is the time at which the lease was acquired.
	drainFrom, drainUntil time.Duration
	// released is the time at which the lease ended.
	released time.Duration
}

// draining reports whether new writes must currently wait so that the lease can be released.
func (c contention) draining(now time.Duration) bool {
	return c.reported && c.drainFrom <= now && now < c.drainUntil
}

// noticeWatcher adapts the manager's [Watcher] to [leaseclient.Watcher]. It also tells the manager
// when another sidecar is waiting for a lock.
type noticeWatcher struct{ m *Manager }

// Watch implements [leaseclient.Watcher].
func (w noticeWatcher) Watch(ctx context.Context, f func(leaseclient.Notice)) error {
	return w.m.opts.Watcher.WatchAs(ctx, w.m.opts.Owner.InstanceID, f, w.m.onContention)
}

// onContention handles a notification that another sidecar is waiting for a lock. If this sidecar
// holds that lock only for writes, it starts draining the lease in order to release it.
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

// markContended shortens a lease's idle timeout, and schedules the next attempt to drain it. m.mu
// must be held.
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

// releaseIfIdleAfter calls releaseIfIdle after a delay of d. The periodic idle check is too
// infrequent for a lease that another sidecar is waiting for.
func (m *Manager) releaseIfIdleAfter(l *lease, d time.Duration) {
	time.AfterFunc(d, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.releaseIfIdle(l)
	})
}

// remainingYieldPause returns how much longer this sidecar must wait before reacquiring a lock that
// it released for another sidecar, so that the other sidecar can acquire it first. m.mu must be
// held.
func (m *Manager) remainingYieldPause(id leaseclient.Identity) time.Duration {
	l := m.latest[id]
	if l == nil || l.usage == nil || !l.usage.contention.reported {
		return 0
	}
	return max(0, l.usage.contention.released+fence.YieldPause-m.opts.Clock.Boot())
}

// reportingStore wraps the store that is used to acquire sidecar-managed leases. When an
// acquisition finds the lock held, it notifies the holder that this sidecar is waiting, unless the
// store has already done so.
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
			s.m.log.Debug("failed to notify the lease holder that this sidecar is waiting for the key", zap.Error(err))
		}
	}
	return a, err
}

// reportsContention reports whether this sidecar's pending acquisition of a lock has waited long
// enough that the lock's holder should be notified.
func (m *Manager) reportsContention(id leaseclient.Identity) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.pending[id]
	return m.opts.Watcher != nil && w != nil && m.opts.Clock.Boot() >= w.reportFrom
}
