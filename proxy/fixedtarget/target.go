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
	// acquireFirst and acquireMax bound the pause between two attempts at the lease.
	acquireFirst = 250 * time.Millisecond
	acquireMax   = 5 * time.Second
	// checkEvery is the pause between two checks whether the lease may be acquired.
	checkEvery = 100 * time.Millisecond
	// standbyTime is how long the lease stays free when an operator has taken it away. Other sidecars ask for it every few seconds.
	standbyTime = 2 * acquireMax
)

// Target keeps the configured lease. It is safe for concurrent use.
type Target struct {
	opts        Options
	log         *zap.Logger
	acquirer    *acquire.Acquirer
	signsOfLife *signsOfLife
	worker      workerRecord
}

// New returns a target that does nothing until [Target.Run].
func New(o Options) *Target {
	if o.Observe {
		// Nothing needs the lease, so its loss must not end the sidecar.
		o.Lease.Wait, o.Lease.AtOnce = 0, false
		if o.Lease.OnLoss == OnLossExit {
			o.Lease.OnLoss = OnLossStay
		}
	}
	log := o.Logger.With(zap.String("target_id", o.Lease.Request.Identity.TargetID))
	return &Target{opts: o, log: log, acquirer: o.Leases.NewAcquirer(), signsOfLife: newSignsOfLife()}
}

// Identity is that of the configured lease.
func (t *Target) Identity() leaseclient.Identity { return t.opts.Lease.Request.Identity }

// WorkerSeen records a sign of life from a worker that may be using the lease.
func (t *Target) WorkerSeen() { t.signsOfLife.note() }

// State says in words whether the worker has the lease.
func (t *Target) State() (state string, ok bool) {
	switch v, held := t.opts.Leases.Of(t.Identity()); {
	case v.Announced:
		return "held", true
	case held:
		return "finishing what was accepted before", false
	case !t.opts.Handover.Needed():
		return "not held", false
	case t.opts.Leases.Sealed():
		return "held for the next worker; this one must be restarted", false
	}
	return "lost; the worker must be restarted", false
}

// Unconfirmed reports whether the lease counts as held although its last renewal has failed.
func (t *Target) Unconfirmed() bool {
	v, _ := t.opts.Leases.Of(t.Identity())
	return v.Unconfirmed
}

// Run keeps the lease until ctx ends. The error wraps [ErrLease], [ErrLost] or [ErrReleased].
func (t *Target) Run(ctx context.Context) error {
	l, patience := t.opts.Lease, ctx
	if l.Wait > 0 {
		var cancel context.CancelFunc
		patience, cancel = context.WithTimeout(ctx, l.Wait)
		defer cancel()
	}
	resumed, held := t.opts.Leases.Of(t.Identity())
	if !held {
		t.resumePending()
		if !t.opts.Observe && !l.WorkerEnds && l.OnLoss != OnLossReacquire && t.workerMayBeLeft(ctx) {
			t.needRestart("a previous worker may still run")
		}
	}
	for k := resumed.Keeper; ; k, patience = nil, ctx {
		var err error
		if k == nil {
			k, err = t.nextLease(ctx, patience)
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
			return fmt.Errorf("%w: %w", ErrLease, err)
		}
		if again, err := t.afterLoss(ctx, k); !again {
			return err
		}
	}
}

// afterLoss applies the configured reaction to a lost lease, and reports whether to acquire the lease again.
func (t *Target) afterLoss(ctx context.Context, k *leaseclient.Keeper) (again bool, err error) {
	l, why := t.opts.Lease, k.Loss().Reason
	switch {
	case why == leaseclient.LossShuttingDown, t.opts.Observe && l.OnLoss != OnLossReacquire:
		return false, nil
	case l.OnLoss == OnLossExit && why == leaseclient.LossReleased:
		return false, ErrReleased
	case l.OnLoss == OnLossExit:
		return false, fmt.Errorf("%w: %s", ErrLost, why)
	case l.OnLoss != OnLossReacquire:
		l.Pause = min(l.Pause, standbyTime)
		t.needRestart(string(why))
	case why == leaseclient.LossWorkerGone, why == leaseclient.LossWorkerSilent:
		t.log.Info("the lease is acquired again when a worker connects")
		select {
		case <-t.signsOfLife.next():
		case <-ctx.Done():
		}
	}
	t.acquirer.Lost(k.Lease(), why, l.Pause)
	if errors.Is(t.acquirer.Allowed(ctx, t.Identity()), acquire.ErrTakenAway) {
		t.log.Info("an operator has taken the lease away, it is not acquired again for a while", zap.Duration("pause", l.Pause))
	}
	return true, nil
}

// nextLease acquires a lease and hands it to the worker. If the worker must be restarted first, it acquires nothing until a
// supervisor can do that, so that the target stays free for others. It gives up when patience ends.
func (t *Target) nextLease(ctx, patience context.Context) (*leaseclient.Keeper, error) {
	m, h := t.opts.Leases, t.opts.Handover
	for {
		terms := leases.Terms{Starting: true}
		if h.Needed() {
			if !h.AwaitSupervisor(patience) {
				return nil, &leaseclient.Error{Code: leaseclient.CodeConflict, Op: "acquire", Detail: "the previous worker was not restarted"}
			}
			terms.HandOver = func(lost <-chan struct{}, admit func()) bool { return h.Hand(ctx, lost, admit) }
		}
		a, err := t.acquire(ctx, patience)
		if err != nil {
			return nil, err
		}
		// The terms are the same on every repetition, so Tie cannot fail with a conflict.
		_ = m.Tie(a.Lease.LeaseID, t.opts.Lease.Heartbeat, false, nil)
		k := m.Keep(a, terms)
		m.Save()
		t.savePending(nil)
		switch why := k.Loss().Reason; {
		case !m.WasGiven(a.Lease.LeaseID) && (why == leaseclient.LossExpired || why == leaseclient.LossBackendUnavailable):
			// No worker has started under this lease, so acquiring the next one is safe.
			t.log.Warn("the configured lease expired before it could be used, and is acquired again", zap.String("lease_id", a.Lease.LeaseID))
		case !h.Needed():
			return k, nil
		}
	}
}

// acquire tries until it has the lease.
func (t *Target) acquire(ctx, patience context.Context) (*leaseclient.Acquired, error) {
	r := acquire.Request{AcquireRequest: t.opts.Lease.Request, OnNew: func(r leaseclient.AcquireRequest) { t.savePending(&r) }}
	r.Metadata = t.metadata()
	logged := ""
	pauses := retry.Backoff{First: acquireFirst, Max: acquireMax}
	for wait := time.Duration(0); retry.Sleep(ctx, wait); {
		if wait = checkEvery; t.opts.Passive() {
			continue
		}
		a, err := t.acquirer.Acquire(ctx, r)
		if err == nil {
			return a, nil
		}
		if errors.Is(err, acquire.ErrTakenAway) {
			continue
		}
		e := leaseclient.AsError(err)
		if !e.Code.Info().Retryable || t.opts.Lease.AtOnce && e.Code == leaseclient.CodeConflict || patience.Err() != nil {
			return nil, err
		}
		// A conflict is normal, but an unreachable store deserves a warning.
		say := t.log.Warn
		switch {
		case err.Error() == logged:
			say = t.log.Debug
		case e.Code == leaseclient.CodeConflict:
			say = t.log.Info
		}
		logged = err.Error()
		say("the configured lease cannot be acquired yet", zap.String("code", string(e.Code)), zap.NamedError("cause", err))
		wait = max(pauses.Next(), min(e.RetryAfter, acquireMax))
	}
	return nil, ctx.Err()
}

// needRestart makes the next lease wait for a new worker.
func (t *Target) needRestart(why string) {
	t.opts.Handover.Need()
	t.opts.OnRestart()
	t.log.Warn("the worker must be restarted: until then the sidecar accepts none of its writes. exec, dev and follow do that with --restart, "+
		"and the kubelet with probes at /worker/livez and /worker/startupz; elsewhere run `fencerider begin` when the worker has exited",
		zap.String("why", why), zap.String("target_id", t.Identity().TargetID))
}
