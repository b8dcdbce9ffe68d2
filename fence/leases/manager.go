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

// Store has the operations of the lease store that the manager uses.
type Store interface {
	leaseclient.Store
	leaseclient.Adopter
	leaseclient.Reader
	leaseclient.Invalidator
}

// Settler is the part of the gate that finishes the accepted writes of earlier leases, and collects the last endings of
// a job.
type Settler interface {
	SettleBefore(ctx context.Context, ref leaseclient.Ref) error
	BatchOutcomes(lockKey string) *fence.OutcomeBatch
}

// Listener receives the events of leases. Its methods must not block.
type Listener interface {
	// Admitted is called directly before workers can use a lease. predecessor is that of [leaseclient.Acquired].
	Admitted(l leaseclient.Lease, predecessor string)
	// Acquired is called when a lease is announced to workers.
	Acquired(l leaseclient.Lease)
	// Expiring is called once when a lease is near its maximum lifetime.
	Expiring(l leaseclient.Lease, left time.Duration)
	// Stale is called once when a lease that the pool has acquired is given up under a running job. Lost follows.
	JobLost(l leaseclient.Lease)
	// Lost is called when an announced lease has ended. The lease's state says how.
	Lost(l leaseclient.Lease, loss leaseclient.Loss)
	// Renewed is called after each attempt at a renewal.
	Renewed(ok bool)
	// JobLeft returns the remaining time and the time limit of the job that has a lease; zero without a job.
	JobLeft(ref leaseclient.Ref) (left, whole time.Duration)
	// Overrun says which limit the job of a lease has exceeded; empty for none.
	Overrun(ref leaseclient.Ref) string
}

// Auditor records each request that the manager sends to the store, with its result. Its methods must not block.
type Auditor interface {
	Acquisition(r leaseclient.AcquireRequest, a *leaseclient.Acquired, err error)
	Adoption(l leaseclient.Lease, err error)
	Renewal(a leaseclient.Attempt)
	Release(l leaseclient.Lease, c leaseclient.Call, r *leaseclient.Released, err error)
}

// Options configure a [Manager].
type Options struct {
	Store Store
	// Watcher may be nil. Then only renewals detect a lost lease, and a lease for writes is kept for its whole idle time.
	Watcher Watcher
	Settler Settler
	Pool    PoolOptions
	// State is the state file, which outlives a crash; nil for none.
	State  *state.File
	Audit  Auditor
	Clock  leaseclient.Clock
	Logger *zap.Logger
	// Owner is the owner of leases that the sidecar acquires by itself.
	Owner leaseclient.Owner

	// Deadline bounds an operation of the store.
	Deadline time.Duration
	// MaxWait bounds the wait of an acquisition; zero: the store's own bound.
	MaxWait time.Duration
	// SettleTimeout bounds how long the announcement of a lease waits for the accepted writes of earlier leases.
	SettleTimeout time.Duration
	// DrainTimeout bounds how long the release of a lease waits for the lease's accepted writes.
	DrainTimeout time.Duration
	// ExpiryWarning is how long before the maximum lifetime workers are warned, at most half of that lifetime; zero: never.
	ExpiryWarning time.Duration
	// FirstHeartbeat is how long the first heartbeat of a worker may take.
	FirstHeartbeat time.Duration
	// MaxLeases bounds the leases that are held at a time.
	MaxLeases int
}

// Manager keeps the leases of one sidecar. It is safe for concurrent use.
type Manager struct {
	opts     Options
	log      *zap.Logger
	notices  leaseclient.Notices
	liveness *liveness
	// acquirer acquires the leases of the pool.
	acquirer *acquire.Acquirer
	listener Listener
	passive  atomic.Bool
	// releaseSlots limits the releases in flight to maxReleases.
	releaseSlots *semaphore.Weighted

	// ctx is the context of keepers and of all background work, and group waits for that work. pooling ends earlier, with
	// [Manager.StopPool].
	ctx, poolCtx     context.Context //nolint:containedctx // they live as long as the manager
	cancel, stopPool context.CancelFunc
	group            sync.WaitGroup
	// saveDue signals that the state file must be written, and saving keeps two writes in order.
	saveDue chan struct{}
	saving  sync.Mutex

	mu sync.Mutex
	// current has the leases that have not ended, and past the others, both oldest first. byID has all of them.
	current, past []*lease
	byID          map[string]*lease
	// entries counts the records that were ever created.
	entries uint64
	// latest has the lease that the writes of an identity present, and admitted counts these leases.
	latest   map[leaseclient.Identity]*lease
	admitted uint64
	// pending has the acquisitions of the pool that are under way.
	pending map[leaseclient.Identity]*pendingOp
	// unsaved has the leases that have changed since the state file was written, by id.
	unsaved map[string]*lease
}

// NewManager returns a manager that does nothing until [Manager.Start]. The manager loads the leases of the state file at once,
// so that no worker is told of the loss of a lease that is about to be resumed.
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

// NewAcquirer returns an acquirer whose attempts are recorded in the audit.
func (m *Manager) NewAcquirer() *acquire.Acquirer { return m.acquirerOf(m.opts.Store) }

func (m *Manager) acquirerOf(store Store) *acquire.Acquirer {
	return acquire.New(acquire.Options{
		Store: store, Notices: &m.notices, Clock: m.opts.Clock, Deadline: m.opts.Deadline,
		MaxWaiters: m.opts.MaxLeases, OnResult: m.opts.Audit.Acquisition,
	})
}

// Waiter returns a waiter for leases that others hold, for at most n callers at a time.
func (m *Manager) Waiter(n int) *leaseclient.Waiter {
	return leaseclient.NewWaiter(m.opts.Store, &m.notices, m.opts.MaxWait, n)
}

// Passive reports whether no new lease may be acquired.
func (m *Manager) Passive() bool { return m.passive.Load() }

// SetPassive sets whether the sidecar is passive, and returns the previous value.
func (m *Manager) SetPassive(passive bool) bool { return m.passive.Swap(passive) }

// Start begins the background work, and is called before any lease is acquired or kept. When ctx ends, a silent worker
// keeps its leases, since it may be shutting down. All other work goes on until [Manager.Close].
func (m *Manager) Start(ctx context.Context, l Listener) {
	m.listener = l
	m.group.Go(m.writeState)
	m.group.Go(m.watchLeases)
	m.group.Go(func() { m.watchWorkers(ctx) })
	m.group.Go(func() { m.notices.WatchClock(m.ctx, m.opts.Clock) })
	if m.opts.Watcher != nil {
		m.group.Go(func() {
			if err := m.notices.Run(m.ctx, noticeWatcher{m}); err != nil && m.ctx.Err() == nil {
				m.log.Warn("the lease store's notifications have stopped; renewals still detect lost leases", zap.Error(err))
			}
		})
	}
}

// watchLeases releases idle leases, and warns of time limits.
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

// watchWorkers releases the leases of workers that are gone or silent, until ctx ends.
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

// Close ends the renewals and all background work.
func (m *Manager) Close() {
	m.mu.Lock() // nothing is started once the context has ended
	defer m.mu.Unlock()
	m.cancel()
}

// Wait waits for everything that the manager has started.
func (m *Manager) Wait() { m.group.Wait() }
