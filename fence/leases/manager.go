package leases

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
)

// Store is the set of lease store operations that the manager uses.
type Store interface {
	leaseclient.Store
	leaseclient.Adopter
	leaseclient.Reader
	leaseclient.Invalidator
}

// Settler is the part of the gate that the manager needs. It completes the accepted writes of a
// lock's earlier leases, and batches the outcomes of a job's last commits so that they can be sent
// with the release.
type Settler interface {
	SettleBefore(ctx context.Context, ref leaseclient.Ref) error
	BatchOutcomes(lockKey string) *fence.OutcomeBatch
}

// Listener is notified of lease events. Its methods must not block.
type Listener interface {
	// Admitted is called just before workers can use a lease. predecessor is the ID of the previous
	// lease on the same lock; see [leaseclient.Acquired].
	Admitted(l leaseclient.Lease, predecessor string)
	// Acquired is called when a lease is announced to workers.
	Acquired(l leaseclient.Lease)
	// Expiring is called once when a lease is approaching its maximum lifetime.
	Expiring(l leaseclient.Lease, left time.Duration)
	// AttemptStale is called once when a sidecar-managed lease is given up while its job may still be
	// running, which makes the attempt stale. A call to Lost follows.
	AttemptStale(l leaseclient.Lease)
	// Lost is called when a lease that was announced to workers has ended. l.State says whether it
	// expired, was released or was revoked.
	Lost(l leaseclient.Lease, loss leaseclient.Loss)
	// Renewed is called after each renewal request, with whether the renewal succeeded.
	Renewed(ok bool)
	// JobLeft returns the remaining time and the full timeout of the job that is running under a
	// lease. Both are zero if there is no such job.
	JobLeft(ref leaseclient.Ref) (left, whole time.Duration)
	// Overrun describes the timeout that the lease's job has exceeded, or returns "" if the job
	// hasn't timed out.
	Overrun(ref leaseclient.Ref) string
}

// Auditor records every request that the manager sends to the store, along with its result. Its
// methods must not block.
type Auditor interface {
	Acquisition(r leaseclient.AcquireRequest, a *leaseclient.Acquired, err error)
	Adoption(l leaseclient.Lease, err error)
	Renewal(a leaseclient.Attempt)
	Release(l leaseclient.Lease, c leaseclient.Call, r *leaseclient.Released, err error)
}

// Options configure a [Manager].
type Options struct {
	Store Store
	// Watcher may be nil. In that case a lost lease is only detected at its next renewal, and a
	// lease acquired for writes is held for its full idle timeout even if another sidecar is
	// waiting.
	Watcher Watcher
	Settler Settler
	Pool    PoolOptions
	// State is the file in which leases are saved so that they can be resumed after a crash. It may
	// be nil.
	State  *state.File
	Audit  Auditor
	Clock  leaseclient.Clock
	Logger *zap.Logger
	// Owner is recorded as the owner of the leases that the sidecar acquires on its own.
	Owner leaseclient.Owner

	// Deadline is the timeout for a single store operation.
	Deadline time.Duration
	// MaxWait limits how long an acquisition waits for a busy lock. Zero means the default of
	// [leaseclient.NewWaiter].
	MaxWait time.Duration
	// SettleTimeout limits how long a new lease waits for the accepted writes of earlier leases to
	// be applied before it is announced to workers.
	SettleTimeout time.Duration
	// DrainTimeout limits how long a release waits for the lease's accepted writes to be applied.
	DrainTimeout time.Duration
	// ExpiryWarning is how long before a lease's maximum lifetime workers are warned. It is capped
	// at half of that lifetime. Zero disables the warning.
	ExpiryWarning time.Duration
	// FirstHeartbeat is how long a worker that is starting up has to send its first heartbeat.
	FirstHeartbeat time.Duration
	// MaxLeases limits how many leases can be held at once.
	MaxLeases int
}

// Manager tracks, renews and releases the leases of one sidecar. It is safe for concurrent use.
type Manager struct {
	opts     Options
	log      *zap.Logger
	notices  leaseclient.Notices
	liveness *liveness
	// acquirer acquires the sidecar-managed leases for jobs and writes.
	acquirer *acquire.Acquirer
	listener Listener
	passive  atomic.Bool
	// releaseSlots limits the number of concurrent release requests to maxReleases.
	releaseSlots *semaphore.Weighted

	// ctx is the context for renewals and all other background work, and group waits for that work.
	// poolCtx is the context for acquiring sidecar-managed leases, which [Manager.StopPool] cancels
	// earlier.
	ctx, poolCtx     context.Context //nolint:containedctx // they live as long as the manager
	cancel, stopPool context.CancelFunc
	group            sync.WaitGroup
	// saveDue signals that the state file needs to be written. saving serializes writes to the
	// file.
	saveDue chan struct{}
	saving  sync.Mutex

	mu sync.Mutex
	// current lists the leases that haven't ended and past lists those that have, both oldest
	// first. byID indexes both lists by lease ID.
	current, past []*lease
	byID          map[string]*lease
	// entries is the number of lease records ever created, and the source of lease.createSeq.
	entries uint64
	// latest maps each identity to the lease that its writes use. admitted counts the leases ever
	// added to latest, and is the source of lease.admitSeq.
	latest   map[leaseclient.Identity]*lease
	admitted uint64
	// pending holds the acquisitions of sidecar-managed leases that are in progress.
	pending map[leaseclient.Identity]*pendingOp
	// unsaved holds the leases that have changed since the state file was last written, by lease
	// ID.
	unsaved map[string]*lease
}

// NewManager returns a manager that is idle until [Manager.Start] is called. It loads the leases in
// the state file immediately, so that no worker is told that it has lost a lease that is about to
// be resumed.
func NewManager(o Options) *Manager {
	m := &Manager{
		liveness: newLiveness(o.Clock, o.FirstHeartbeat), opts: o, log: o.Logger, saveDue: make(chan struct{}, 1),
		unsaved: map[string]*lease{}, releaseSlots: semaphore.NewWeighted(maxReleases),
		byID: map[string]*lease{}, latest: map[leaseclient.Identity]*lease{}, pending: map[leaseclient.Identity]*pendingOp{},
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.poolCtx, m.stopPool = context.WithCancel(m.ctx)
	m.acquirer = m.acquirerOf(reportingStore{o.Store, m})
	if o.State != nil {
		for _, s := range o.State.Leases() {
			m.newLease(leaseclient.Ref{Identity: s.Identity, LeaseID: s.LeaseID}).saved = s
		}
	}
	return m
}

// NewAcquirer returns an acquirer whose requests are recorded in the audit log.
func (m *Manager) NewAcquirer() *acquire.Acquirer { return m.acquirerOf(m.opts.Store) }

func (m *Manager) acquirerOf(store Store) *acquire.Acquirer {
	return acquire.New(acquire.Options{
		Store: store, Notices: &m.notices, Clock: m.opts.Clock, Deadline: m.opts.Deadline,
		MaxWaiters: m.opts.MaxLeases, OnResult: m.opts.Audit.Acquisition,
	})
}

// Waiter returns a [leaseclient.Waiter] that lets up to n callers at a time wait for busy locks.
func (m *Manager) Waiter(n int) *leaseclient.Waiter {
	return leaseclient.NewWaiter(m.opts.Store, &m.notices, m.opts.MaxWait, n)
}

// Passive reports whether the sidecar is in passive mode, in which it acquires no new leases.
func (m *Manager) Passive() bool { return m.passive.Load() }

// SetPassive turns passive mode on or off, and returns the previous setting.
func (m *Manager) SetPassive(passive bool) bool { return m.passive.Swap(passive) }

// Start starts the manager's background work, and must be called before any lease is acquired or
// passed to [Manager.Keep]. Cancelling ctx only stops the worker liveness checks, so that a worker
// doesn't lose its leases while it shuts down. All other work continues until [Manager.Close].
func (m *Manager) Start(ctx context.Context, l Listener) {
	m.listener = l
	m.group.Go(m.writeState)
	m.group.Go(m.watchLeases)
	m.group.Go(func() { m.watchWorkers(ctx) })
	m.group.Go(func() { m.notices.WatchClock(m.ctx, m.opts.Clock) })
	if m.opts.Watcher != nil {
		m.group.Go(func() {
			if err := m.notices.Run(m.ctx, noticeWatcher{m}); err != nil && m.ctx.Err() == nil {
				m.log.Warn("stopped receiving notifications from Valkey; a lost lease will now be detected only at its next renewal",
					zap.Error(err))
			}
		})
	}
}

// watchLeases periodically releases idle leases, saves pending changes to the state file, and warns
// workers about leases that are about to end.
func (m *Manager) watchLeases() {
	idle, lifetimes := time.Tick(idleCheckInterval), time.Tick(lifetimeCheckInterval)
	for {
		select {
		case <-idle:
			m.checkIdle()
			m.saveIfStale()
		case <-lifetimes:
			m.checkLifetimes()
		case <-m.ctx.Done():
			return
		}
	}
}

// watchWorkers releases the leases of workers that have disconnected or missed a heartbeat. It runs
// until ctx is cancelled.
func (m *Manager) watchWorkers(ctx context.Context) {
	for workers := time.Tick(livenessCheckInterval); ; {
		select {
		case <-workers:
			m.liveness.check()
		case <-m.liveness.wake:
			m.releaseOrphans()
		case <-ctx.Done():
			return
		}
	}
}

// Close stops lease renewals and all other background work. It doesn't release any leases.
func (m *Manager) Close() {
	m.mu.Lock() // ensures that no goroutine is started after the context is cancelled
	defer m.mu.Unlock()
	m.cancel()
}

// Wait blocks until all of the manager's goroutines have exited.
func (m *Manager) Wait() { m.group.Wait() }
