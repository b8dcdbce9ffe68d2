// Package outage lets a job's calls wait out a lease store outage, and distinguishes an outage from
// a store that is consistently slow.
//
// A short outage only delays a job, because the job's writes and its acknowledgement are retried
// until the write timeout expires. If the store is responding again by then, they are given a
// second write timeout. That covers the period after a restart or failover during which the store
// pauses all commits.
//
// Writes also wait for a slow CouchDB or RabbitMQ. See couch/writetimeout.go and
// rabbit/slowbroker.go for the exceptions.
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

// Backoff between retries of a call while the lease store is unavailable.
const (
	firstBackoff = 50 * time.Millisecond
	maxBackoff   = 500 * time.Millisecond
)

// probeTimeout is the timeout for the read that checks whether the lease store has recovered.
const probeTimeout = 2 * time.Second

// leaseStore is how the sidecar's status refers to the lease store.
const leaseStore = "the lease store"

// Waits tracks the calls in one sidecar that are waiting for an unavailable server, and retries
// calls to the lease store. It is safe for concurrent use.
type Waits struct {
	ctx     context.Context //nolint:containedctx // it lives as long as the sidecar
	timeout time.Duration
	// Health records each wait as an outage. The CouchDB and RabbitMQ adapters also record the
	// server problems that they observe here.
	Health Health

	mu sync.Mutex
	// awaited maps each unavailable server to the number of writes waiting for it.
	awaited map[string]int
	// lastOutage is when a call most recently started waiting for the lease store.
	lastOutage time.Time
}

// New returns a Waits that retries calls for up to timeout, the write timeout. Cancelling ctx stops
// the calls that were extended beyond their caller's deadline.
func New(ctx context.Context, timeout time.Duration) *Waits {
	return &Waits{ctx: ctx, timeout: timeout, awaited: map[string]int{}}
}

// Servers returns the names of the servers that writes are waiting for, joined by "and", or "" if
// no write is waiting.
func (w *Waits) Servers() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(slices.Sorted(maps.Keys(w.awaited)), " and ")
}

// BeginWait records that a write is waiting for the named server. The wait lasts until the returned
// function is called.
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

// storeUnavailable reports whether err means that the lease store was unavailable or didn't reply.
func storeUnavailable(err error) bool {
	code := leaseclient.CodeOf(err)
	return code == leaseclient.CodeUnavailable || code == leaseclient.CodeOutcomeUnknown
}

// Retry runs call, and retries it with backoff while the lease store is unavailable and shouldRetry
// returns true. It gives up when the write timeout expires.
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
			break // return the previous error, which says more than a timeout does
		}
		err = next
	}
	return err
}

// RecentOutage reports whether a lease store outage began recently enough that writes may still be
// waiting, either for the store or for the commit pause that follows its recovery.
func (w *Waits) RecentOutage() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastOutage) < 2*w.timeout
}

// Probe checks that the lease store is responding by reading a lock. Only the returned error is
// used.
type Probe func(context.Context, leaseclient.Identity) (string, error)

// Gate wraps g so that a commit is retried while the lease store is unavailable and shouldRetry
// returns true for the commit's lease.
func (w *Waits) Gate(g fence.Gate, shouldRetry func(leaseclient.Ref) bool, probe Probe) fence.Gate {
	return retryingGate{g, w, shouldRetry, probe}
}

type retryingGate struct {
	fence.Gate
	waits       *Waits
	shouldRetry func(leaseclient.Ref) bool
	probe       Probe
}

// Begin implements [fence.Gate]. If the write timeout expires during an outage but the store is
// responding again, the write is given a second write timeout. The store pauses all commits after a
// restart or failover, and that pause shouldn't count as part of the outage.
func (g retryingGate) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	var accepted []*fence.Accepted
	var unknown error
	shouldRetry := func() bool { return g.shouldRetry(ref) }
	begin := func(ctx context.Context) (err error) {
		accepted, err = g.Gate.Begin(ctx, ref, commits)
		if leaseclient.CodeOf(err) == leaseclient.CodeOutcomeUnknown {
			// The reply was lost, so the store may have accepted these commits. Another process may
			// even apply them before the gate can cancel them. Make the store look up the commit
			// IDs on the retry, so that it recognizes them.
			unknown, commits = err, fence.ForRetry(commits)
		}
		return err
	}
	first := ctx
	if _, limited := ctx.Deadline(); !limited && g.waits.timeout > 0 {
		// A job's write may have no deadline, so that it can wait for a slow CouchDB. The call to
		// the lease store still needs a deadline.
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

// secondWait returns a context in which a fresh write timeout replaces the caller's deadline.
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

// storeResponds reports whether the lease store answers a read of the given lock within
// probeTimeout.
func (g retryingGate) storeResponds(ctx context.Context, id leaseclient.Identity) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := g.probe(ctx, id)
	return err == nil && ctx.Err() == nil
}
