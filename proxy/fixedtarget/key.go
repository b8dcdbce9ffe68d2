package fixedtarget

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// acquireBackoffMin and acquireBackoffMax are the limits of the exponential backoff between
	// attempts to acquire the lease.
	acquireBackoffMin = 250 * time.Millisecond
	acquireBackoffMax = 5 * time.Second
	// checkInterval is how often the sidecar rechecks whether it may acquire the lease, while it is
	// passive or an operator has revoked or force-released the lease.
	checkInterval = 100 * time.Millisecond
	// standbyTakeoverDelay limits how long the sidecar waits before it reacquires a lease that an
	// operator revoked or force-released. It applies under [OnLossStay]. The delay is long enough
	// for a standby sidecar, which retries every few seconds, to take over.
	standbyTakeoverDelay = 2 * acquireBackoffMax
)

// Key acquires and holds the lease of the fixed key named in the sidecar's configuration. It is
// safe for concurrent use.
type Key struct {
	opts     Options
	log      *zap.Logger
	acquirer *acquire.Acquirer
	activity *activitySignal
	worker   workerRecord
}

// New returns a Key that is idle until [Key.Run] is called.
func New(o Options) *Key {
	if o.Observe {
		// In observe mode no write depends on the lease, so failing to acquire it or losing it must
		// not stop the sidecar.
		o.Lease.AcquireTimeout, o.Lease.FailOnConflict = 0, false
		if o.Lease.OnLoss == OnLossExit {
			o.Lease.OnLoss = OnLossStay
		}
	}
	log := o.Logger.With(zap.String("target_id", o.Lease.Request.Identity.TargetID))
	return &Key{opts: o, log: log, acquirer: o.Leases.NewAcquirer(), activity: newActivitySignal()}
}

// Identity returns the lock identity of the fixed key.
func (t *Key) Identity() leaseclient.Identity { return t.opts.Lease.Request.Identity }

// WorkerSeen records activity from a worker that may be using the fixed key's lease.
func (t *Key) WorkerSeen() { t.activity.notify() }

// State returns a short description of the lease's state for health checks and status output. ok is
// true if the worker can use the lease.
func (t *Key) State() (state string, ok bool) {
	switch v, held := t.opts.Leases.ViewOf(t.Identity()); {
	case v.Announced:
		return "held", true
	case held:
		return "finishing what was accepted before", false
	case !t.opts.Handover.NeedsRestart():
		return "not held", false
	case t.opts.Leases.AwaitingHandOver():
		return "held for the next worker; this one must be restarted", false
	}
	return "lost; the worker must be restarted", false
}

// Unconfirmed reports whether the lease is still considered held even though its last renewal
// failed.
func (t *Key) Unconfirmed() bool {
	v, _ := t.opts.Leases.ViewOf(t.Identity())
	return v.RenewalFailing
}

// Run acquires the lease and holds it until ctx is done, handling any loss as [Lease.OnLoss]
// specifies. A non-nil error wraps [ErrNotAcquired], [ErrLost] or [ErrReleased].
func (t *Key) Run(ctx context.Context) error {
	l, acquireCtx := t.opts.Lease, ctx
	if l.AcquireTimeout > 0 {
		var cancel context.CancelFunc
		acquireCtx, cancel = context.WithTimeout(ctx, l.AcquireTimeout)
		defer cancel()
	}
	resumed, held := t.opts.Leases.ViewOf(t.Identity())
	if !held {
		t.resumePending()
		if !t.opts.Observe && !l.WorkerExitsWithSidecar && l.OnLoss != OnLossReacquire && t.previousWorkerMayRun(ctx) {
			t.requireRestart("a previous worker may still run")
		}
	}
	for k := resumed.Keeper; ; k, acquireCtx = nil, ctx {
		var err error
		if k == nil {
			k, err = t.nextLease(ctx, acquireCtx)
		}
		if err == nil {
			select {
			case <-k.Lost():
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrNotAcquired, err)
		}
		if again, err := t.afterLoss(ctx, k); !again {
			return err
		}
	}
}

// afterLoss handles a lost lease according to [Lease.OnLoss], and reports whether the lease should
// be acquired again.
func (t *Key) afterLoss(ctx context.Context, k *leaseclient.Keeper) (again bool, err error) {
	l, why := t.opts.Lease, k.Loss().Reason
	switch {
	case why == leaseclient.LossShuttingDown, t.opts.Observe && l.OnLoss != OnLossReacquire:
		return false, nil
	case l.OnLoss == OnLossExit && why == leaseclient.LossReleased:
		return false, ErrReleased
	case l.OnLoss == OnLossExit:
		return false, fmt.Errorf("%w: %s", ErrLost, why)
	case l.OnLoss != OnLossReacquire:
		l.ReacquireDelay = min(l.ReacquireDelay, standbyTakeoverDelay)
		t.requireRestart(string(why))
	case why == leaseclient.LossWorkerGone, why == leaseclient.LossWorkerSilent:
		t.log.Info("waiting for a worker to connect before reacquiring the fixed key's lease")
		select {
		case <-t.activity.next():
		case <-ctx.Done():
		}
	}
	t.acquirer.RecordLoss(k.Lease(), why, l.ReacquireDelay)
	if errors.Is(t.acquirer.CheckAllowed(ctx, t.Identity()), acquire.ErrRevokedOrForceReleased) {
		t.log.Info("an operator revoked or force-released the fixed key's lease; pausing before reacquiring it",
			zap.Duration("pause", l.ReacquireDelay))
	}
	return true, nil
}

// nextLease acquires a lease and makes it available to the worker. If the worker has to be
// restarted first, nextLease waits for a supervisor that can restart it. It doesn't acquire the
// lease during that wait, so that other sidecars can take the key. It gives up when acquireCtx is
// done.
func (t *Key) nextLease(ctx, acquireCtx context.Context) (*leaseclient.Keeper, error) {
	m, h := t.opts.Leases, t.opts.Handover
	for {
		terms := leases.KeepOptions{Starting: true}
		if h.NeedsRestart() {
			if !h.AwaitSupervisor(acquireCtx) {
				return nil, &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "acquire", Detail: "the previous worker was not restarted"}
			}
			terms.HandOver = func(lost <-chan struct{}, admit func()) bool { return h.AdmitNewWorker(ctx, lost, admit) }
		}
		a, err := t.acquire(ctx, acquireCtx)
		if err != nil {
			return nil, err
		}
		// TrackWorker fails only if the lease already has a different heartbeat, which can't happen
		// because every call passes the same one.
		_ = m.TrackWorker(a.Lease.LeaseID, t.opts.Lease.Heartbeat, false, nil)
		k := m.Keep(a, terms)
		m.Save()
		t.savePending(nil)
		switch why := k.Loss().Reason; {
		case !m.WasExposed(a.Lease.LeaseID) && (why == leaseclient.LossExpired || why == leaseclient.LossBackendUnavailable):
			// No worker has started under this lease, so it is safe to acquire a new lease without
			// a restart.
			t.log.Warn("the fixed key's lease expired before a worker could use it; acquiring a new lease",
				zap.String("lease_id", a.Lease.LeaseID))
		case !h.NeedsRestart():
			return k, nil
		}
	}
}

// acquire requests the lease until it is granted, with exponential backoff. It gives up on a
// non-retryable error, on a conflict if [Lease.FailOnConflict] is set, or when either context is
// done.
func (t *Key) acquire(ctx, acquireCtx context.Context) (*leaseclient.Acquired, error) {
	r := acquire.Request{AcquireRequest: t.opts.Lease.Request, OnNew: func(r leaseclient.AcquireRequest) { t.savePending(&r) }}
	r.Metadata = t.metadata()
	logged := ""
	pauses := retry.Backoff{First: acquireBackoffMin, Max: acquireBackoffMax}
	for wait := time.Duration(0); retry.Sleep(ctx, wait); {
		if wait = checkInterval; t.opts.Passive() {
			continue
		}
		a, err := t.acquirer.Acquire(ctx, r)
		if err == nil {
			return a, nil
		}
		if errors.Is(err, acquire.ErrRevokedOrForceReleased) {
			continue
		}
		e := leaseclient.AsError(err)
		if !e.Code.Info().Retryable || t.opts.Lease.FailOnConflict && e.Code == leaseclient.CodeConflict || acquireCtx.Err() != nil {
			return nil, err
		}
		// Log an unreachable store as a warning, but a conflict only as info, because conflicts are
		// normal on a standby. Repeats of the same error are logged at debug level.
		logAt := t.log.Warn
		switch {
		case err.Error() == logged:
			logAt = t.log.Debug
		case e.Code == leaseclient.CodeConflict:
			logAt = t.log.Info
		}
		logged = err.Error()
		logAt("cannot acquire the fixed key's lease yet; retrying", zap.String("code", string(e.Code)), zap.NamedError("cause", err))
		wait = max(pauses.Next(), min(e.RetryAfter, acquireBackoffMax))
	}
	return nil, ctx.Err()
}

// requireRestart marks the worker as needing a restart, so that only a new worker can use the next
// lease. why is the reason to log.
func (t *Key) requireRestart(why string) {
	t.opts.Handover.RequireRestart()
	t.opts.OnRestart()
	t.log.Warn("the worker must be restarted, and the sidecar refuses its writes until then. "+
		"`fencerider exec`, `dev` and `follow` restart it automatically if you pass --restart, "+
		"and so does Kubernetes if you configure probes at /worker/livez and /worker/startupz. "+
		"Otherwise stop the worker, run `fencerider begin`, and start the worker again",
		zap.String("why", why), zap.String("target_id", t.Identity().TargetID))
}
