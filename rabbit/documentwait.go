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

// documentPollInterval is the interval at which a waiting document checks whether it must still wait.
const documentPollInterval = 50 * time.Millisecond

// errMessageFailed refuses a document that could mark a failed message as sent.
var errMessageFailed = errors.New("the awaited message was not sent")

// fireAndForget is a publish without a confirm that the client reader has read.
type fireAndForget struct {
	publish *settle.Message
	// decided is closed when the message is accepted or refused.
	decided chan struct{}
	// needs is the result of [connParams.leaseNeededBy]. [connParams.leasesOf] sets it.
	once  sync.Once
	needs func(leaseclient.Ref) bool
}

// leaseNeededBy returns a function that reports whether a message may need a lease. The loop may not have reached the
// message yet, so the function has no effect on the jobs.
func (t *connParams) leaseNeededBy(p *settle.Message) func(leaseclient.Ref) bool {
	d, err := (&resolver{connParams: t}).askPolicy(p)
	if d.LacksRequiredLeaseID(directivesOf(p).lease) {
		return func(leaseclient.Ref) bool { return false } // its refusal must not fail a healthy job's document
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

// leasesOf returns a function that reports whether a message of the connection may need a lease.
func (t *connParams) leasesOf(m *fireAndForget) func(leaseclient.Ref) bool {
	m.once.Do(func() { m.needs = t.leaseNeededBy(m.publish) })
	return func(ref leaseclient.Ref) bool {
		return m.needs(ref) && (t.worker == nil || t.worker.Allows(ref.Identity))
	}
}

// failWaitingDocuments tells the waiting documents that a message is refused or dropped. m may be nil. A document that has its lease
// is not told of a lost one: the gate refuses that lease, and a later lease belongs to another run.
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

// documentWait is the wait of one request to CouchDB.
type documentWait struct {
	opts *Options
	// requested has the leases of the request's documents, and leases those of them that were not lost during the wait.
	requested, leases []leaseclient.Ref
	// failed is set for each asked lease of which a message has failed during the wait.
	failed []atomic.Bool
	// ticks is nil until the first wait. waited is set by the first tick, from which on the status shows the wait.
	ticks  *time.Ticker
	waited bool
	status waitStatus
}

// AwaitFireAndForget returns when the messages that were sent without confirms, and that may need one of the leases, are
// decided. A lease without an id is one that the caller acquires afterwards. The wait for a lease ends when that lease is
// lost, since the gate then refuses it. waited reports whether the wait took noticeable time. The error is that of ctx,
// or says that a message has failed during such a wait.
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

// awaitConnection waits until a connection is read up to a barrier, and then for its messages of the leases.
func (w *documentWait) awaitConnection(ctx context.Context, c *conn, m *barrier) error {
	hides := func(ref leaseclient.Ref) bool {
		waits := c.mayHaveUnreadFor(ref)
		if waits && w.waited {
			c.account.Overdraw() // the document may hold the memory that the reader waits for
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

// await waits for an event of a connection, as long as the event concerns one of the leases.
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

// endWait releases the ticker, and takes the wait out of the status.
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

// mayHaveUnreadFor reports whether a document waits for the unread bytes of the connection. If the reader waits for the loop
// or for memory, that is so only after a fenced publish without a confirm. So a worker is held up neither by the channel of its
// consumer nor by a backlog of its logs.
func (c *conn) mayHaveUnreadFor(ref leaseclient.Ref) bool {
	readsOn := !c.batches.isFull() && !c.account.IsWaiting()
	return c.mayUse(ref) && (readsOn || c.intake.omitsConfirms.Load())
}
