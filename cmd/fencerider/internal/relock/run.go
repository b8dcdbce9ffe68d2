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

// Log reads the commit log of a lock from the lease store; see [leaseclient.LogReader].
type Log interface {
	LoggedOf(ctx context.Context, lockKey string) (leaseclient.Logged, error)
}

// DefaultWait is the default for how long a relock run waits for a lease that another process
// holds.
const DefaultWait = 10 * time.Second

// Limits for paging, concurrency and retries.
const (
	// defaultPageSize is the default number of documents to read per request.
	defaultPageSize = 200
	// concurrency limits both the number of concurrent document writes and the number of locks that
	// are processed at once.
	concurrency = 8
	// minMoveAttempts is the minimum number of attempts to move a document that keeps changing.
	// More attempts follow until [Options].Wait has passed. maxRetries is the maximum number of
	// attempts for one request while a server is unavailable.
	minMoveAttempts = 5
	maxRetries      = 5
	// pollInterval is how often a commit log is polled while waiting for its open commits. It is
	// also the initial backoff when a server is unavailable.
	pollInterval = 250 * time.Millisecond
)

// Options configures a relock run. Documents, Log, Store, Policy and Database are required.
type Options struct {
	Documents Documents
	Log       Log
	// Store is the lease store. Owner and Execution are recorded in each lease that the run
	// acquires.
	Store     acquire.Store
	Owner     leaseclient.Owner
	Execution string
	// Policy determines which lock each document should belong to.
	Policy *policy.Policy
	// Database is the name of the database to process. Match filters its documents by ID; if Match
	// is nil, all documents are processed.
	Database string
	Match    func(id string) bool
	// Unstamped makes the run also stamp documents that don't have a stamp yet.
	Unstamped bool
	// DryRun reports what would be moved, without writing documents or acquiring leases.
	DryRun bool
	// Wait is how long the run waits for the lease on a new lock, and for the open commits of an
	// old lock. It also limits how long a document that keeps changing is retried. The default is
	// 10 s.
	Wait time.Duration
	// After is the document ID after which the run starts. If it is empty, the run starts at the
	// beginning of the database.
	After string
	// PageSize is the number of documents to read per request. The default is 200.
	PageSize int
	// Drain, if set, waits until all accepted commits have finished. The run calls it before
	// releasing its leases.
	Drain func(ctx context.Context) error

	// OnPageDone, if set, is called after each page, except in a dry run. It receives the ID of the
	// page's last document and the number of documents skipped so far. Returning an error stops the
	// run.
	OnPageDone func(last string, skipped int) error
	// OnProgress, if set, is called after each page with the report so far.
	OnProgress func(r *Report)
	// OnSkipped, if set, is called for each document that was skipped, or was moved but has
	// conflicting revisions. It is never called concurrently.
	OnSkipped func(l Unmoved)
	// OnAcquire and OnRelease, if set, are called for each request to acquire or release a lease.
	// They can be called concurrently.
	OnAcquire func(r leaseclient.AcquireRequest, a *leaseclient.Acquired, err error)
	OnRelease func(l leaseclient.Lease, c leaseclient.Call, err error)
}

// ErrInterrupted is returned by [Run] if its context is done before the run completes. Writes that
// had already started have been finished.
var ErrInterrupted = errors.New("interrupted")

// relocker holds the state of one call to [Run].
type relocker struct {
	o      *Options
	leases *leaseCache
	slots  chan struct{}

	mu     sync.Mutex
	report *Report
	// fatal is the first error that aborted the run. pageIncomplete is set if work on the current
	// page was stopped early.
	fatal          error
	pageIncomplete bool
	// identities maps the lock keys of old locks to their identities, for the report. stuck is the
	// set of old locks whose open commits didn't finish in time. Both maps are limited in size.
	identities map[string]string
	stuck      map[string]bool
}

// move is a document that needs to be moved, with the identity and lock key of its new lock.
type move struct {
	doc      *couch.StoredDocument
	identity leaseclient.Identity
	key      string
}

// lockGroup holds the documents of one page that move to the same new lock.
type lockGroup struct {
	key   string
	moves []*move
	// mu serializes acquiring and dropping the lock's lease.
	mu sync.Mutex
}

// oldLockKey returns the lock key in the document's current stamp, or "" if it has no stamp.
func (m *move) oldLockKey() string {
	if m.doc.Stamp == nil {
		return ""
	}
	return m.doc.Stamp.LockKey
}

// Run moves the documents of a database to the locks that the policy assigns to them. If ctx is
// done, Run finishes the writes that it has started and returns [ErrInterrupted]. Any other error
// means that the options are incomplete, a server is unavailable or a callback failed.
//
// Unless the options are incomplete, the report is valid even if there is an error. Skipped
// documents are counted in the report and don't cause an error.
func Run(ctx context.Context, o Options) (*Report, error) {
	if o.Documents == nil || o.Log == nil || o.Store == nil || o.Policy == nil || o.Database == "" {
		return nil, errors.New("relock: the options Documents, Log, Store, Policy and Database are all required")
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
		// Drain's error can be ignored, because releasing a lease with unfinished writes only
		// causes a delay. The next holder must wait for the arrival bound (the time reserved for
		// the original writer) before it can finish those writes.
		drain, cancel := context.WithTimeout(after, leaseCallTimeout)
		_ = o.Drain(drain)
		cancel()
	}
	r.leases.close(after)
	r.report.finalizePairs(r.identities)
	return r.report, err
}

// processPages reads and processes the database page by page, and reports progress after each page.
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

// readPage reads the page of documents that follows the last completed page, retrying while CouchDB
// is unavailable.
func (r *relocker) readPage(ctx context.Context) (docs []couch.StoredDocument, more bool, err error) {
	err = r.withRetries(ctx, func(context.Context) error {
		// Use the run's cancellable context, so that an interrupt doesn't have to wait for a server
		// that hangs.
		docs, more, err = r.o.Documents.Page(ctx, r.o.Database, r.report.Last, r.o.PageSize)
		return err
	})
	if err != nil && ctx.Err() != nil {
		return nil, false, ErrInterrupted
	}
	if err == nil && more && len(docs) == 0 {
		err = errors.New("CouchDB returned an empty page of documents before the end of the database")
	}
	return docs, more, err
}

// retryable reports whether err is a transient failure that had no effect, so that the request can
// safely be retried.
func retryable(err error) bool {
	switch leaseclient.CodeOf(err) {
	case leaseclient.CodeUnavailable, leaseclient.CodeUpstreamUnavailable, leaseclient.CodeRateLimited, leaseclient.CodeDeadlineExceeded:
		return !errors.Is(err, leaseclient.ErrDamaged) && !errors.Is(err, leaseclient.ErrForgotten)
	default:
		return false
	}
}

// withRetries calls f up to maxRetries times, with exponential backoff, while a server is
// unavailable. Cancelling ctx stops the retries but doesn't interrupt a call of f that is in
// progress.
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

// processPage classifies a page of documents and moves those that need it, grouped by new lock.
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

// shouldStop reports whether the run was interrupted or has failed, and so must not start more
// work. If so, it marks the current page as incomplete.
func (r *relocker) shouldStop(ctx context.Context) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pageIncomplete = r.pageIncomplete || r.fatal != nil || ctx.Err() != nil
	return r.pageIncomplete
}

// fail aborts the run with err, unless an earlier error has already aborted it.
func (r *relocker) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fatal == nil {
		r.fatal = err
	}
}

// classify returns the move that d needs. If d doesn't need to be moved or can't be, it returns
// nil, the reason and an optional explanation for the user.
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
		return nil, ReasonDesignFenced, "relock doesn't rewrite design documents; " +
			"remove the stamp by writing the document directly to CouchDB, " +
			"and its next write through a sidecar will add a new stamp"
	}
	return m, "", ""
}

// recordUnmoved counts a document that wasn't moved. If the document needed to be moved, it also
// calls OnSkipped.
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

// recordMoved counts a moved document. If the document has conflicting revisions, it reports them
// through OnSkipped.
func (r *relocker) recordMoved(m *move) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.report.recordMoved(m)
	if len(m.doc.Conflicts) == 0 {
		return
	}
	r.report.Conflicted++
	if r.o.OnSkipped != nil {
		r.o.OnSkipped(Unmoved{
			Document: m.doc.ID, Others: m.doc.Conflicts,
			Detail: "only the winning revision was moved; the conflicting revisions keep their old stamps",
		})
	}
}

// openCommits records which documents have open (accepted but unfinished) commits in one lock's
// commit log.
type openCommits struct {
	// oldest maps each document to the sequence number of its oldest open commit. newest is the
	// highest sequence number that was read from the log.
	oldest map[string]uint64
	newest uint64
	// truncated is set if the log couldn't be read completely, in which case any document may have
	// an open commit.
	truncated bool
}

// mayInclude reports whether the document target may have an open (accepted but unfinished) commit.
// Commits with a sequence number above last don't count.
func (u openCommits) mayInclude(target string, last uint64) bool {
	seq, ok := u.oldest[target]
	return u.truncated || ok && seq <= last
}

// readLogs reads the commit log of every old lock on a page, and returns the open commits by lock
// key.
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

// readLog returns the open commits of an old lock. It also saves the lock's identity for the
// report.
func (r *relocker) readLog(ctx context.Context, lockKey string) (openCommits, error) {
	if _, err := leaseclient.ParseLockKey(lockKey); err != nil {
		// The stamp's lock key is malformed, so the lease store can't have a commit log for it.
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

// moveGroup acquires the lease on one new lock and moves that lock's documents. Documents with open
// commits under their old lock are moved last, after those commits have finished.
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
			break
		}
		switch done, err := r.awaitOpenCommits(ctx, m); {
		case err != nil:
			r.fail(err)
		case done:
			start(m, true)
		default:
			r.recordUnmoved(m.doc.ID, ReasonUnfinished, "the old lock's commit log has an unfinished write to this document; "+
				"run `fencerider log list` to see it")
		}
	}
	group.Wait()
}

// acquireLease returns the lease on m's new lock, and retries while the lease store is unavailable.
func (r *relocker) acquireLease(ctx context.Context, l *lockGroup, m *move) (ref leaseclient.Ref, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	err = r.withRetries(ctx, func(context.Context) error {
		// Pass the run's cancellable context, so that an interrupt stops the wait for the lease.
		ref, err = r.leases.checkOut(ctx, m.identity, m.key)
		return err
	})
	return ref, err
}

// awaitOpenCommits waits for the document's open commits (accepted but unfinished writes) under its
// old lock, and reports whether they finished in time. It ignores commits that start during the
// wait, because their sidecar is alive and a busy worker could prolong the wait forever. If an
// earlier wait for the same lock timed out, it checks the commit log only once.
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

// handleLeaseError handles a failure to get the lease for the moves in ms. If the problem affects
// only that lock, the documents are skipped. Any other error aborts the run.
func (r *relocker) handleLeaseError(ms []*move, err error) {
	reason, detail := Reason(""), ""
	switch {
	case errors.Is(err, leaseclient.ErrDamaged):
		reason, detail = ReasonDamaged, "the Valkey record of the lock for "+ms[0].identity.Canonical()+" is corrupt"
	case leaseclient.CodeOf(err) == leaseclient.CodeConflict:
		reason, detail = ReasonHeld, "another process holds the lease on "+ms[0].identity.Canonical()
	case errors.Is(err, acquire.ErrRevokedOrForceReleased):
		reason, detail = ReasonTaken, "an operator revoked or force-released relock's lease on "+ms[0].identity.Canonical()
	default:
		r.fail(err)
		return
	}
	for _, m := range ms {
		r.recordUnmoved(m.doc.ID, reason, detail)
	}
}

// errUnsettled means that a move timed out waiting for earlier commits under the new lock to
// finish.
var errUnsettled = errors.New("the new lock's commit log has unfinished earlier writes; run `fencerider log list` to see them")

// dropLostLease removes a lease from the cache after the store has reported it as lost.
func (r *relocker) dropLostLease(ctx context.Context, l *lockGroup, ref leaseclient.Ref) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return r.leases.dropLostLease(ctx, l.key, ref.LeaseID)
}

// moveOne moves one document to its new lock. If another writer changes the document first, moveOne
// reads and classifies it again and retries.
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

// reread fetches and classifies a document again. It returns false, after recording the reason, if
// the read failed or the document should no longer be moved to this lock, for example because it
// was deleted, was already moved or now has a different key.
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
		r.recordUnmoved(m.doc.ID, ReasonChanged, "the document's key changed while relock was running; run relock again to move it")
		return nil, false
	}
	return next, true
}
