package rabbit

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
)

// documentPollInterval is how often a CouchDB write that is waiting for earlier messages checks
// whether it still needs to wait.
const documentPollInterval = 50 * time.Millisecond

// errMessageFailed refuses a CouchDB write because an earlier message failed, and the worker
// published that message without confirms. The document might otherwise record the message as sent.
var errMessageFailed = errors.New("an earlier message published without confirms was refused or dropped")

// fireAndForget tracks a message that was published without confirms or transactions, from when it
// is read until it is accepted or refused.
type fireAndForget struct {
	publish *settle.Message
	// decided is closed when the message is accepted or refused.
	decided chan struct{}
	// needs caches the result of [connParams.leaseNeededBy]. [connParams.leasesOf] sets it on first
	// use.
	once  sync.Once
	needs func(leaseclient.Ref) bool
}

// leaseNeededBy returns a predicate that reports whether message p may need a given lease. It has
// no side effects on jobs, because the loop may not have reached the message yet.
func (t *connParams) leaseNeededBy(p *settle.Message) func(leaseclient.Ref) bool {
	d, err := (&resolver{connParams: t}).askPolicy(p)
	if d.LacksRequiredLeaseID(directivesOf(p).lease) {
		return func(leaseclient.Ref) bool { return false } // refusing p must not fail a healthy job's write
	}
	fenced := err == nil && (d.Verdict == policy.Fenced || d.Verdict == policy.AtWorker || d.Verdict == policy.SingleLease)
	var ofJob leaseclient.Identity
	if t.opts.Policy().AnyWithJob() {
		if of := t.attemptOf(p); of != nil && of.WithJob {
			ofJob = of.Ref.Identity
		}
	}
	headers := directivesOf(p)
	leaseID, droppable := headers.lease, headers.dropIfLost && headers.lease != "" && d.Verdict != policy.Off
	return func(ref leaseclient.Ref) bool {
		switch {
		case !fenced:
			return ref.Identity == ofJob || droppable && leaseID == ref.LeaseID
		case leaseID != "" && ref.LeaseID != "":
			return leaseID == ref.LeaseID || d.OnWrite && d.Fits(ref.Identity)
		}
		return ref.Identity == ofJob || d.Fits(ref.Identity)
	}
}

// leasesOf returns a predicate that reports whether message m may need a given lease, among the
// leases that the connection's worker is allowed to use.
func (t *connParams) leasesOf(m *fireAndForget) func(leaseclient.Ref) bool {
	m.once.Do(func() { m.needs = t.leaseNeededBy(m.publish) })
	return func(ref leaseclient.Ref) bool {
		return m.needs(ref) && (t.worker == nil || t.worker.Allows(ref.Identity))
	}
}

// failWaitingDocuments fails the CouchDB writes that are waiting for message m, which has been
// refused or dropped. m may be nil.
//
// If m was refused with lease_lost, only the writes that have no lease yet are failed here. A write
// that uses the lost lease will be refused by the gate. A write that uses a newer lease belongs to
// a different attempt.
func (t *connParams) failWaitingDocuments(m *fireAndForget, refusal error) {
	if m == nil {
		return
	}
	t.server.mu.Lock()
	waits := slices.Collect(maps.Keys(t.server.documentWaits))
	t.server.mu.Unlock()
	leaseLost := leaseclient.CodeOf(refusal) == leaseclient.CodeLost
	for _, w := range waits {
		needs := t.leasesOf(m)
		for i, ref := range w.requested {
			if needs(ref) && (ref.LeaseID == "" || !leaseLost) {
				w.failed[i].Store(true)
			}
		}
	}
}

// documentWait is the state of one CouchDB request that is waiting for earlier fire-and-forget
// messages to be accepted or refused.
type documentWait struct {
	opts *Options
	// requested lists the leases of the request's documents. leases is the subset that hasn't been
	// lost during the wait.
	requested, leases []leaseclient.Ref
	// failed[i] is set if a message that may need the lease requested[i] failed during the wait.
	failed []atomic.Bool
	// ticks is nil until the request first has to wait. waited is set at the first tick, and from
	// then on the wait appears in the job status.
	ticks  *time.Ticker
	waited bool
	status waitStatus
}

// AwaitFireAndForget blocks until every message that was published without confirms, and that may
// need one of the given leases, has been accepted or refused. A lease without an ID stands for a
// lease that the caller will acquire afterward. If a lease is lost, its messages are no longer
// awaited, because the gate will refuse that lease anyway.
//
// waited reports whether the call blocked for at least documentPollInterval. The error is either
// ctx.Err(), or errMessageFailed if an awaited message failed and waited is true.
func (s *Server) AwaitFireAndForget(ctx context.Context, leases []leaseclient.Ref) (waited bool, err error) {
	w := &documentWait{opts: &s.opts, requested: leases, leases: slices.Clone(leases), failed: make([]atomic.Bool, len(leases))}
	defer s.endWait(w)
	barriers := make(map[*conn]*barrier)
	s.mu.Lock()
	s.documentWaits[w] = struct{}{}
	for c := range s.conns {
		if m := c.intake.addDocumentBarrier(); m != nil {
			barriers[c] = m
		}
	}
	s.mu.Unlock()
	for c, m := range barriers {
		if err := w.awaitConnection(ctx, c, m); err != nil {
			return true, err
		}
	}
	for i, ref := range leases {
		if w.waited && w.failed[i].Load() && !s.opts.Jobs.BlockIfLost(ref) {
			return true, errMessageFailed
		}
	}
	return w.waited, nil
}

// awaitConnection waits until connection c has been read up to barrier m. It then waits until c's
// fire-and-forget messages that may need one of w's leases have been accepted or refused.
func (w *documentWait) awaitConnection(ctx context.Context, c *conn, m *barrier) error {
	hides := func(ref leaseclient.Ref) bool {
		waits := c.mayHaveUnreadFor(ref)
		if waits && w.waited {
			c.account.Overdraw() // the reader may be waiting for memory that this write holds
		}
		return waits
	}
	if !m.isPassed() {
		if err := w.await(ctx, c, m.passed, hides); err != nil {
			return err
		}
	}
	for _, m := range c.intake.undecidedMessages() {
		if err := w.await(ctx, c, m.decided, c.leasesOf(m)); err != nil {
			return err
		}
	}
	return nil
}

// await blocks until event is closed or connection c closes. It also returns once the concerns
// function is false for all of w's remaining leases.
func (w *documentWait) await(ctx context.Context, c *conn, event <-chan struct{}, concerns func(leaseclient.Ref) bool) error {
	for slices.ContainsFunc(w.leases, concerns) {
		if w.ticks == nil {
			w.ticks = time.NewTicker(documentPollInterval)
		}
		select {
		case <-event:
			return nil
		case <-c.done:
			return nil
		case <-w.ticks.C:
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		w.status.show(w.opts.Jobs, "an earlier message without a confirm")
		w.waited = true
		w.leases = slices.DeleteFunc(w.leases, w.opts.Jobs.BlockIfLost)
	}
	return nil
}

// endWait unregisters w, stops its ticker, and removes the wait from the job status.
func (s *Server) endWait(w *documentWait) {
	s.mu.Lock()
	delete(s.documentWaits, w)
	s.mu.Unlock()
	if w.ticks != nil {
		w.ticks.Stop()
	}
	w.status.hide()
}

// mayUse reports whether the connection's worker may use a lease.
func (c *conn) mayUse(ref leaseclient.Ref) bool {
	worker := c.intake.loggedIn()
	return worker == nil || worker.Allows(ref.Identity)
}

// mayHaveUnreadFor reports whether a CouchDB write under the lease ref must wait for the
// connection's unread bytes.
//
// The client reader may be blocked, waiting for the loop or for memory. In that case, the write
// waits only if the connection has already carried a fenced message without confirms or
// transactions. A worker's consumer channel, or a backlog of its log messages, therefore doesn't
// delay its writes.
func (c *conn) mayHaveUnreadFor(ref leaseclient.Ref) bool {
	readsOn := !c.batches.isFull() && !c.account.IsWaiting()
	return c.mayUse(ref) && (readsOn || c.intake.omitsConfirms.Load())
}
