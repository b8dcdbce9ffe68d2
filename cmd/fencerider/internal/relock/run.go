package relock

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Documents reads and writes the documents of a database. In production it is a [couch.Restamper].
type Documents interface {
	Page(ctx context.Context, database, after string, limit int) ([]couch.StoredDocument, bool, error)
	Read(ctx context.Context, database, id string) (*couch.StoredDocument, error)
	Restamp(ctx context.Context, database string, d *couch.StoredDocument, ref leaseclient.Ref) error
}

// Log reads the commit log of one lock; see [leaseclient.LogReader].
type Log interface {
	LoggedOf(ctx context.Context, lockKey string) (leaseclient.Logged, error)
}

// DefaultWait is how long a run waits for a lock that somebody holds.
const DefaultWait = 10 * time.Second

// Bounds of a run.
const (
	// defaultPageSize is how many documents are read at once.
	defaultPageSize = 200
	// concurrency is how many documents are written at a time, and how many locks are acquired at a
	// time.
	concurrency = 8
	// minMoveAttempts is the minimum number of attempts to move a document that keeps changing. Further attempts follow until
	// [Options].Wait has passed. maxRetries bounds the attempts of a request while a server is unavailable.
	minMoveAttempts = 5
	maxRetries      = 5
	// pollInterval is the pause before a commit log with open commits is read again, and the first
	// pause while a server is not available.
	pollInterval = 250 * time.Millisecond
)

// Options configure a run. Zero values mean the defaults named here.
type Options struct {
	Documents Documents
	Log       Log
	// Store grants the leases. Owner and Execution are recorded in them.
	Store     acquire.Store
	Owner     leaseclient.Owner
	Execution string
	// Policy tells which lock a document belongs to.
	Policy *policy.Policy
	// Database is the database whose documents are moved. Match selects documents by their id; nil
	// selects all.
	Database string
	Match    func(id string) bool
	// Unstamped also stamps documents that have no stamp.
	Unstamped bool
	// DryRun changes nothing and acquires nothing.
	DryRun bool
	// Wait is how long the run waits until a new lock is free, and until the writes of an old lock are finished. It also
	// bounds the attempts to move a document that keeps changing; 10 s.
	Wait time.Duration
	// After is the id of the document after which the run begins.
	After string
	// PageSize is how many documents one request reads; 200.
	PageSize int
	// Drain waits until every accepted commit has ended. It is called before the leases are
	// released.
	Drain func(ctx context.Context) error

	// OnPageDone, when set, is called after every page, with its last document and the number of
	// documents that the run has skipped so far. An error ends the run.
	OnPageDone func(last string, skipped int) error
	// OnProgress, when set, is called with the report after every page.
	OnProgress func(r *Report)
	// OnSkipped, when set, is called for every document that was skipped or has further revisions.
	// The calls do not overlap.
	OnSkipped func(l Unmoved)
	// OnAcquire and Released, when set, are called for every request to acquire or release a lease.
	// Calls from several goroutines can overlap.
	OnAcquire func(r leaseclient.AcquireRequest, a *leaseclient.Acquired, err error)
	OnRelease func(l leaseclient.Lease, c leaseclient.Call, err error)
}

// ErrInterrupted says that the context of the run has ended. Every write that had begun was
// finished.
var ErrInterrupted = errors.New("interrupted")

// relocker is the state of one run.
type relocker struct {
	o      *Options
	leases *leaseCache
	slots  chan struct{}

	mu     sync.Mutex
	report *Report
	// fatal is the error that ends the run. pageIncomplete is set if the current page was not finished.
	fatal          error
	pageIncomplete bool
	// identities has the identities of old locks by lock key. stuck has the old locks whose commits did
	// not end in time. Both are bounded.
	identities map[string]string
	stuck      map[string]bool
}

// move is one document that is to be moved.
type move struct {
	doc      *couch.StoredDocument
	identity leaseclient.Identity
	key      string
}

// lockGroup is a new lock, with the documents of a page that belong to it.
type lockGroup struct {
	key   string
	moves []*move
	// mu is held while the lease is acquired.
	mu sync.Mutex
}

// oldLockKey returns the key of the old lock; empty if the document has no stamp.
func (m *move) oldLockKey() string {
	if m.doc.Stamp == nil {
		return ""
	}
	return m.doc.Stamp.LockKey
}

// Run moves the documents of a database. When ctx ends, writes that have begun are finished, and
// the error is [ErrInterrupted]. Every other error says that a server is not available or that a
// callback has failed. The report is valid in every case. Skipped documents are no error.
func Run(ctx context.Context, o Options) (*Report, error) {
	if o.Documents == nil || o.Log == nil || o.Store == nil || o.Policy == nil || o.Database == "" {
		return nil, errors.New("relock: options name no documents, no log, no store, no policy or no database")
	}
	o.Wait = cmp.Or(o.Wait, DefaultWait)
	o.PageSize = cmp.Or(o.PageSize, defaultPageSize)
	if o.Match == nil {
		o.Match = func(string) bool { return true }
	}
	r := &relocker{o: &o, slots: make(chan struct{}, concurrency), report: newReport(&o), identities: map[string]string{}, stuck: map[string]bool{}}
	r.leases = newLeaseCache(&o)
	err := r.processPages(ctx)
	after := context.WithoutCancel(ctx)
	if o.Drain != nil {
		// When a lease is released with open commits, its next holder must wait for the arrival
		// bound. Nothing else happens, so the error of Drain is ignored.
		drain, cancel := context.WithTimeout(after, leaseCallTimeout)
		_ = o.Drain(drain)
		cancel()
	}
	r.leases.close(after)
	r.report.finalizePairs(r.identities)
	return r.report, err
}

// processPages handles one page after the other.
func (r *relocker) processPages(ctx context.Context) error {
	r.report.Last = r.o.After
	for more := true; more; {
		if ctx.Err() != nil {
			return ErrInterrupted
		}
		docs, rest, err := r.readPage(ctx)
		if err != nil {
			return err
		}
		if err := r.processPage(ctx, docs); err != nil {
			return err
		}
		if len(docs) > 0 {
			r.report.Last = docs[len(docs)-1].ID
			if r.o.OnPageDone != nil && !r.o.DryRun {
				if err := r.o.OnPageDone(r.report.Last, r.report.TotalSkipped()); err != nil {
					return err
				}
			}
		}
		if r.o.OnProgress != nil {
			r.o.OnProgress(r.report)
		}
		more = rest
	}
	r.report.Finished = true
	return nil
}

// readPage reads the next page.
func (r *relocker) readPage(ctx context.Context) (docs []couch.StoredDocument, more bool, err error) {
	err = r.withRetries(ctx, func(context.Context) error {
		// Reading ends together with the run: the run does not wait for a server that hangs.
		docs, more, err = r.o.Documents.Page(ctx, r.o.Database, r.report.Last, r.o.PageSize)
		return err
	})
	if err != nil && ctx.Err() != nil {
		return nil, false, ErrInterrupted
	}
	if err == nil && more && len(docs) == 0 {
		err = errors.New("CouchDB lists no further documents, and does not end the list")
	}
	return docs, more, err
}

// retryable reports whether an error says that nothing was done, and that a retry may succeed.
func retryable(err error) bool {
	switch leaseclient.CodeOf(err) {
	case leaseclient.CodeUnavailable, leaseclient.CodeUpstreamUnavailable, leaseclient.CodeRateLimited, leaseclient.CodeDeadlineExceeded:
		return !errors.Is(err, leaseclient.ErrDamaged) && !errors.Is(err, leaseclient.ErrForgotten)
	default:
		return false
	}
}

// withRetries calls f up to maxRetries times while a server is unavailable. Cancelling ctx does not interrupt a running
// call of f.
func (r *relocker) withRetries(ctx context.Context, f func(ctx context.Context) error) error {
	pauses := retry.Backoff{First: pollInterval, Max: pollInterval << maxRetries}
	for n := 1; ; n++ {
		err := f(context.WithoutCancel(ctx))
		if err == nil || !retryable(err) || n == maxRetries {
			return err
		}
		if !pauses.Wait(ctx) {
			return ErrInterrupted
		}
	}
}

// processPage classifies the documents of a page, and moves those that need it, lock by lock.
func (r *relocker) processPage(ctx context.Context, docs []couch.StoredDocument) error {
	var order []*lockGroup
	byKey := map[string]*lockGroup{}
	for i := range docs {
		d := &docs[i]
		if !r.o.Match(d.ID) {
			continue
		}
		r.report.Read++
		m, reason, detail := r.classify(d)
		if m == nil {
			r.recordUnmoved(d.ID, reason, detail)
			continue
		}
		l := byKey[m.key]
		if l == nil {
			l = &lockGroup{key: m.key}
			byKey[m.key], order = l, append(order, l)
		}
		l.moves = append(l.moves, m)
	}
	if r.o.DryRun {
		for _, l := range order {
			for _, m := range l.moves {
				if _, err := r.readLog(ctx, m.oldLockKey()); err != nil {
					return err
				}
				r.recordMoved(m)
			}
		}
		return nil
	}
	open, err := r.readLogs(ctx, order)
	if err != nil {
		return err
	}
	var group sync.WaitGroup
	locks := make(chan struct{}, concurrency)
	for _, l := range order {
		locks <- struct{}{}
		if r.shouldStop(ctx) {
			break
		}
		group.Go(func() {
			defer func() { <-locks }()
			r.moveGroup(ctx, l, open)
		})
	}
	group.Wait()
	switch {
	case r.fatal != nil:
		return r.fatal
	case r.pageIncomplete:
		return ErrInterrupted
	}
	return nil
}

// shouldStop reports whether the run must not start further work. If so, it marks the current page as incomplete.
func (r *relocker) shouldStop(ctx context.Context) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pageIncomplete = r.pageIncomplete || r.fatal != nil || ctx.Err() != nil
	return r.pageIncomplete
}

// fail ends the run with an error.
func (r *relocker) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fatal == nil {
		r.fatal = err
	}
}

// classify returns the move that a document needs, or the reason why the document stays as it is.
func (r *relocker) classify(d *couch.StoredDocument) (*move, Reason, string) {
	switch {
	case errors.Is(d.Err, couch.ErrTooLong):
		return nil, ReasonTooLong, ""
	case d.Err != nil:
		return nil, ReasonUnreadable, ""
	}
	p, err := r.o.Policy.ResolveDocument(policy.DocumentWrite{Database: r.o.Database, ID: d.ID, Doc: d.Body})
	design := len(d.ID) > 0 && d.ID[0] == '_'
	switch {
	case err != nil:
		return nil, ReasonUnresolved, p.Reason
	case p.Verdict == policy.Off, p.Verdict == policy.Pass:
		return nil, ReasonUnfenced, ""
	case p.Verdict != policy.Fenced && design:
		return nil, ReasonDesign, ""
	case p.Verdict != policy.Fenced:
		return nil, ReasonDenied, p.Reason
	case p.Shared:
		return nil, ReasonShared, ""
	}
	m := &move{doc: d, identity: p.Identity, key: p.Identity.LockKey()}
	switch {
	case d.Stamp == nil && !r.o.Unstamped:
		return nil, ReasonUnstamped, ""
	case m.oldLockKey() == m.key:
		return nil, ReasonCurrent, ""
	case design:
		return nil, ReasonDesignFenced, "write it directly at CouchDB, without its stamp; its next write through a sidecar is stamped again"
	}
	return m, "", ""
}

// recordUnmoved counts a document that is not moved, and reports it if it should have been moved.
func (r *relocker) recordUnmoved(id string, reason Reason, detail string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !reason.IsSkipped() {
		r.report.Left[reason]++
		return
	}
	r.report.Skipped[reason]++
	if r.o.OnSkipped != nil {
		r.o.OnSkipped(Unmoved{Document: id, Reason: reason, Detail: detail})
	}
}

// recordMoved counts a moved document, and reports its other revisions.
func (r *relocker) recordMoved(m *move) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.report.recordMoved(m)
	if len(m.doc.Conflicts) == 0 {
		return
	}
	r.report.Conflicted++
	if r.o.OnSkipped != nil {
		r.o.OnSkipped(Unmoved{Document: m.doc.ID, Others: m.doc.Conflicts, Detail: "only the winner is moved"})
	}
}

// openCommits has the documents with open commits in the log of a lock.
type openCommits struct {
	// oldest has the position of each document's oldest open commit. newest is the last position in
	// the log.
	oldest map[string]uint64
	newest uint64
	// truncated is set when the log has more entries than were read. Then every document may have an open
	// commit.
	truncated bool
}

// mayInclude reports whether a document may have an open commit at a position up to last.
func (u openCommits) mayInclude(target string, last uint64) bool {
	seq, ok := u.oldest[target]
	return u.truncated || ok && seq <= last
}

// readLogs reads the logs of the old locks of a page.
func (r *relocker) readLogs(ctx context.Context, locks []*lockGroup) (map[string]openCommits, error) {
	out := map[string]openCommits{}
	for _, l := range locks {
		for _, m := range l.moves {
			from := m.oldLockKey()
			if _, ok := out[from]; ok || from == "" {
				continue
			}
			u, err := r.readLog(ctx, from)
			if err != nil {
				return nil, err
			}
			out[from] = u
		}
	}
	return out, nil
}

// readLog reads the commit log of an old lock, and remembers the identity of that lock.
func (r *relocker) readLog(ctx context.Context, lockKey string) (openCommits, error) {
	if _, err := leaseclient.ParseLockKey(lockKey); err != nil {
		// The stamp names a lock that cannot be in any lease store, so there is no log.
		return openCommits{}, nil
	}
	if r.o.DryRun {
		r.mu.Lock()
		_, known := r.identities[lockKey]
		full := len(r.identities) >= maxPairs
		r.mu.Unlock()
		if known || full {
			return openCommits{}, nil
		}
	}
	var logged leaseclient.Logged
	err := r.withRetries(ctx, func(ctx context.Context) (err error) {
		logged, err = r.o.Log.LoggedOf(ctx, lockKey)
		return err
	})
	if errors.Is(err, leaseclient.ErrDamaged) {
		return openCommits{truncated: true}, nil
	}
	if err != nil {
		return openCommits{}, err
	}
	r.mu.Lock()
	if len(r.identities) < maxPairs {
		name := ""
		if logged.Identity != (leaseclient.Identity{}) {
			name = logged.Identity.Canonical()
		}
		r.identities[lockKey] = name
	}
	r.mu.Unlock()
	u := openCommits{oldest: map[string]uint64{}, truncated: logged.Total > len(logged.Entries)}
	for _, e := range logged.Entries {
		u.newest = max(u.newest, e.Seq)
		if seq, ok := u.oldest[e.Target]; e.Kind == leaseclient.KindDocument && (!ok || e.Seq < seq) {
			u.oldest[e.Target] = e.Seq
		}
	}
	return u, nil
}

// moveGroup moves the documents of one new lock.
func (r *relocker) moveGroup(ctx context.Context, l *lockGroup, open map[string]openCommits) {
	if _, err := r.acquireLease(ctx, l, l.moves[0]); err != nil {
		r.handleLeaseError(l.moves, err)
		return
	}
	defer r.leases.checkIn(context.WithoutCancel(ctx), l.key)
	var later []*move
	var group sync.WaitGroup
	start := func(m *move, reread bool) {
		r.slots <- struct{}{}
		group.Go(func() {
			defer func() { <-r.slots }()
			r.moveOne(ctx, l, m, reread)
		})
	}
	for _, m := range l.moves {
		if r.shouldStop(ctx) {
			break
		}
		if u := open[m.oldLockKey()]; u.mayInclude(couch.CommitTarget(r.o.Database, m.doc.ID), u.newest) {
			later = append(later, m)
			continue
		}
		start(m, false)
	}
	group.Wait()
	for _, m := range later {
		if r.shouldStop(ctx) {
			return
		}
		switch done, err := r.awaitOpenCommits(ctx, m); {
		case err != nil:
			r.fail(err)
		case done:
			start(m, true)
		default:
			r.recordUnmoved(m.doc.ID, ReasonUnfinished, "the old lock has an accepted write of this document that is not finished; `fencerider log list` shows it")
		}
	}
	group.Wait()
}

// acquireLease returns the lease that a document is moved under.
func (r *relocker) acquireLease(ctx context.Context, l *lockGroup, m *move) (ref leaseclient.Ref, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	err = r.withRetries(ctx, func(context.Context) error {
		// use ends its waits together with the run, so it gets the context of the run.
		ref, err = r.leases.checkOut(ctx, m.identity, m.key)
		return err
	})
	return ref, err
}

// awaitOpenCommits waits for the end of the document's commits that are in the old lock's log when await starts. It ignores later
// commits: their sidecar is alive, and beside a busy worker the wait would never end. If an earlier wait for the same
// lock has timed out, await reads the log only once.
func (r *relocker) awaitOpenCommits(ctx context.Context, m *move) (done bool, err error) {
	from, target := m.oldLockKey(), couch.CommitTarget(r.o.Database, m.doc.ID)
	r.mu.Lock()
	stuck := r.stuck[from]
	r.mu.Unlock()
	u, err := r.readLog(ctx, from)
	for end, last := time.Now().Add(r.o.Wait), u.newest; ; u, err = r.readLog(ctx, from) {
		if err != nil || !u.mayInclude(target, last) {
			return err == nil, err
		}
		if stuck || time.Now().After(end) {
			break
		}
		if !retry.Sleep(ctx, pollInterval) {
			return false, ErrInterrupted
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.stuck) >= maxRemembered {
		clear(r.stuck)
	}
	r.stuck[from] = true
	return false, nil
}

// handleLeaseError reports documents whose lease could not be acquired, or ends the run.
func (r *relocker) handleLeaseError(ms []*move, err error) {
	reason, detail := Reason(""), ""
	switch {
	case errors.Is(err, leaseclient.ErrDamaged):
		reason, detail = ReasonDamaged, "the lease store's record of the lock of "+ms[0].identity.Canonical()+" is damaged"
	case leaseclient.CodeOf(err) == leaseclient.CodeConflict:
		reason, detail = ReasonHeld, "somebody else holds the lease of "+ms[0].identity.Canonical()
	case errors.Is(err, acquire.ErrRevokedOrForceReleased):
		reason, detail = ReasonTaken, "the lease of "+ms[0].identity.Canonical()+" was taken away"
	default:
		r.fail(err)
		return
	}
	for _, m := range ms {
		r.recordUnmoved(m.doc.ID, reason, detail)
	}
}

// errUnsettled says that earlier commits of the new lock do not end.
var errUnsettled = errors.New("earlier writes of the new lock are not finished; `fencerider log list` shows it")

// dropLostLease removes a lease that the store reports as lost.
func (r *relocker) dropLostLease(ctx context.Context, l *lockGroup, ref leaseclient.Ref) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return r.leases.dropLostLease(ctx, l.key, ref.LeaseID)
}

// moveOne moves one document. A document that has changed is read and classified again.
func (r *relocker) moveOne(ctx context.Context, l *lockGroup, m *move, reread bool) {
	end := time.Now().Add(r.o.Wait)
	for n := 0; n < minMoveAttempts || time.Now().Before(end) && ctx.Err() == nil; n++ {
		if reread {
			again, ok := r.reread(ctx, m)
			if !ok {
				return
			}
			m = again
		}
		ref, err := r.acquireLease(ctx, l, m)
		if err != nil {
			r.handleLeaseError([]*move{m}, err)
			return
		}
		err = r.withRetries(ctx, func(ctx context.Context) error {
			err := r.o.Documents.Restamp(ctx, r.o.Database, m.doc, ref)
			if leaseclient.CodeOf(err) == leaseclient.CodeDeadlineExceeded {
				return errUnsettled
			}
			return err
		})
		switch code := leaseclient.CodeOf(err); {
		case err == nil:
			r.recordMoved(m)
			return
		case errors.Is(err, couch.ErrChanged):
		case errors.Is(err, couch.ErrRefused):
			r.recordUnmoved(m.doc.ID, ReasonRefused, err.Error())
			return
		case code == leaseclient.CodeLost:
			if err := r.dropLostLease(ctx, l, ref); err != nil {
				r.handleLeaseError([]*move{m}, err)
				return
			}
		case errors.Is(err, errUnsettled):
			r.recordUnmoved(m.doc.ID, ReasonUnfinished, err.Error())
			return
		case errors.Is(err, leaseclient.ErrDamaged):
			r.handleLeaseError([]*move{m}, err)
			return
		case code == leaseclient.CodeTooLarge:
			r.recordUnmoved(m.doc.ID, ReasonTooLong, leaseclient.AsError(err).Public())
			return
		case code == leaseclient.CodeOutcomeUnknown:
			r.recordUnmoved(m.doc.ID, ReasonUnknown, leaseclient.AsError(err).Public())
			return
		default:
			r.fail(err)
			return
		}
		reread = true
	}
	r.recordUnmoved(m.doc.ID, ReasonChanged, "")
}

// reread reads and classifies a document again. It returns false if the document need not be moved under this lock: it
// was deleted, was already moved, or belongs to another lock.
func (r *relocker) reread(ctx context.Context, m *move) (*move, bool) {
	var d *couch.StoredDocument
	err := r.withRetries(ctx, func(ctx context.Context) (err error) {
		d, err = r.o.Documents.Read(ctx, r.o.Database, m.doc.ID)
		return err
	})
	switch {
	case err != nil:
		r.fail(err)
		return nil, false
	case d == nil:
		r.recordUnmoved(m.doc.ID, ReasonGone, "")
		return nil, false
	}
	next, reason, detail := r.classify(d)
	switch {
	case next == nil:
		r.recordUnmoved(m.doc.ID, reason, detail)
		return nil, false
	case next.key != m.key:
		r.recordUnmoved(m.doc.ID, ReasonChanged, "the document belongs to another target")
		return nil, false
	}
	return next, true
}
