// Package outage lets the calls of a job wait for the lease store, and tells an outage from a store that is always slow.
//
// A short outage of the lease store only delays a job: its writes and its acknowledgement are retried until the
// write timeout ends. If the store responds by then, they get a second write timeout, which covers the pause of commits
// after a restart or a failover.
//
// A slow CouchDB or RabbitMQ is a wait, too. couch/writetimeout.go and rabbit/slowbroker.go have the exceptions.
package outage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Pauses between two attempts at a call while the lease store is unavailable.
const (
	firstBackoff = 50 * time.Millisecond
	maxBackoff   = 500 * time.Millisecond
)

// probeTimeout bounds the read that shows whether an outage of the lease store is over.
const probeTimeout = 2 * time.Second

// leaseStore names the lease store in the status.
const leaseStore = "the lease store"

// Waits has the calls of one sidecar that wait for a server. It is safe for concurrent use.
type Waits struct {
	ctx     context.Context //nolint:containedctx // it lives as long as the sidecar
	timeout time.Duration
	// Health has each wait as an outage, and the signs that the adapters add.
	Health Health

	mu sync.Mutex
	// awaited counts the waiting writes for each unavailable server.
	awaited map[string]int
	// lastOutage is when a call last began to wait for the lease store.
	lastOutage time.Time
}

// New returns the waits for a write timeout. ctx ends those that have outlasted their callers' deadlines.
func New(ctx context.Context, timeout time.Duration) *Waits {
	return &Waits{ctx: ctx, timeout: timeout, awaited: map[string]int{}}
}

// Servers names the servers for which writes wait, or returns "".
func (w *Waits) Servers() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(slices.Sorted(maps.Keys(w.awaited)), " and ")
}

// BeginWait records that a write waits for a server, until end is called.
func (w *Waits) BeginWait(server string) (end func()) {
	endOutage := w.Health.BeginOutage()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.awaited[server]++
	return func() {
		endOutage()
		w.mu.Lock()
		defer w.mu.Unlock()
		w.awaited[server]--
		if w.awaited[server] == 0 {
			delete(w.awaited, server)
		}
	}
}

// storeUnavailable reports whether a call has failed because the lease store is unavailable, or has not replied.
func storeUnavailable(err error) bool {
	code := leaseclient.CodeOf(err)
	return code == leaseclient.CodeUnavailable || code == leaseclient.CodeOutcomeUnknown
}

// Retry repeats a call while the lease store is unavailable and wanted returns true, at most for the write timeout.
func (w *Waits) Retry(ctx context.Context, shouldRetry func() bool, call func(context.Context) error) error {
	defer w.Health.BeginRequest().endCall()
	end := time.Now().Add(w.timeout)
	err := call(ctx)
	if !storeUnavailable(err) || !shouldRetry() {
		return err
	}
	w.mu.Lock()
	w.lastOutage = time.Now()
	w.mu.Unlock()
	defer w.BeginWait(leaseStore)()
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	pauses := retry.Backoff{First: firstBackoff, Max: maxBackoff}
	for storeUnavailable(err) && pauses.Wait(ctx) && shouldRetry() {
		next := call(ctx)
		if leaseclient.CodeOf(next) == leaseclient.CodeDeadlineExceeded && ctx.Err() != nil {
			break // the earlier error names the cause
		}
		err = next
	}
	return err
}

// RecentOutage reports whether writes may still wait because of an outage of the lease store, or of the pause after it.
func (w *Waits) RecentOutage() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastOutage) < 2*w.timeout
}

// Probe reads a lock from the lease store. Only its error matters.
type Probe func(context.Context, leaseclient.Identity) (string, error)

// Gate wraps a gate, so that a commit is retried while the lease store is unavailable and wanted returns true for its lease.
func (w *Waits) Gate(g fence.Gate, shouldRetry func(leaseclient.Ref) bool, probe Probe) fence.Gate {
	return retryingGate{g, w, shouldRetry, probe}
}

type retryingGate struct {
	fence.Gate
	waits       *Waits
	shouldRetry func(leaseclient.Ref) bool
	probe       Probe
}

// Begin implements [fence.Gate]. After a restart or a failover the store pauses all commits. That pause must not count as
// a part of the outage, so a job's write gets a second write timeout if the store is back when the first one ends.
func (g retryingGate) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	var accepted []*fence.Accepted
	var unknown error
	shouldRetry := func() bool { return g.shouldRetry(ref) }
	begin := func(ctx context.Context) (err error) {
		accepted, err = g.Gate.Begin(ctx, ref, commits)
		if leaseclient.CodeOf(err) == leaseclient.CodeOutcomeUnknown {
			// A settler may finish these commits before they are withdrawn. On the retry, the store recognizes them by their
			// ids.
			unknown, commits = err, fence.ForRetry(commits)
		}
		return err
	}
	first := ctx
	if _, limited := ctx.Deadline(); !limited && g.waits.timeout > 0 {
		// A job's write has no deadline while it may wait for a slow CouchDB. The call to the store still needs one.
		var cancel context.CancelFunc
		first, cancel = context.WithTimeout(ctx, g.waits.timeout)
		defer cancel()
	}
	err := g.waits.Retry(first, shouldRetry, begin)
	timedOut := storeUnavailable(err) || leaseclient.CodeOf(err) == leaseclient.CodeDeadlineExceeded
	if timedOut && g.waits.RecentOutage() && shouldRetry() {
		defer g.waits.BeginWait(leaseStore)()
		second, cancel := g.waits.secondWait(ctx)
		defer cancel()
		if g.storeResponds(second, ref.Identity) {
			err = g.waits.Retry(second, shouldRetry, begin)
		}
	}
	if leaseclient.CodeOf(err).Info().Retryable {
		err = cmp.Or(unknown, err)
	}
	return accepted, err
}

// secondWait returns a context with a new write timeout in place of the caller's deadline.
func (w *Waits) secondWait(caller context.Context) (context.Context, context.CancelFunc) {
	if _, limited := caller.Deadline(); limited && !errors.Is(caller.Err(), context.Canceled) {
		caller = context.WithoutCancel(caller)
	}
	ctx, cancel := context.WithTimeout(caller, w.timeout)
	stop := context.AfterFunc(w.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// storeResponds reports whether the lease store replies to a read of a lock.
func (g retryingGate) storeResponds(ctx context.Context, id leaseclient.Identity) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := g.probe(ctx, id)
	return err == nil && ctx.Err() == nil
}
