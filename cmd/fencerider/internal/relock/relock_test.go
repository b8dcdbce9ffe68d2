package relock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// identity is that of a target.
func identity(t testing.TB, key string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: key, ActorName: "a"}.Normalize()
	require.NoError(t, err)
	return id
}

// database is a database in memory. Tests can watch a run there and interfere with it.
type database struct {
	t  testing.TB
	mu sync.Mutex
	// docs are in order.
	docs []couch.StoredDocument
	// before, when set, is called before every move. An error refuses the move.
	before func(d *couch.StoredDocument, ref leaseclient.Ref) error
	// paged, when set, is called before every page. An error refuses the page.
	paged func(ctx context.Context) error
	moves map[string]leaseclient.Ref
}

// put adds or changes a document, which has the stamp of the given target; none where the target is
// empty.
func (d *database) put(id, body, key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := couch.StoredDocument{ID: id, Body: []byte(body)}
	if key != "" {
		s.Stamp = &fence.Stamp{LockKey: identity(d.t, key).LockKey(), LeaseID: "lease_old", Token: 7, CommitID: "commit_old"}
	}
	i, found := slices.BinarySearchFunc(d.docs, id, func(s couch.StoredDocument, id string) int { return cmp.Compare(s.ID, id) })
	if found {
		d.docs[i] = s
	} else {
		d.docs = slices.Insert(d.docs, i, s)
	}
}

// Page implements [Documents].
func (d *database) Page(ctx context.Context, _, after string, limit int) ([]couch.StoredDocument, bool, error) {
	if d.paged != nil {
		if err := d.paged(ctx); err != nil {
			return nil, false, err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	var out []couch.StoredDocument
	for _, s := range d.docs {
		if s.ID <= after {
			continue
		}
		if len(out) == limit {
			return out, true, nil
		}
		out = append(out, s)
	}
	return out, false, nil
}

// Read implements [Documents].
func (d *database) Read(_ context.Context, _, id string) (*couch.StoredDocument, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, s := range d.docs {
		if s.ID == id {
			return &s, nil
		}
	}
	return nil, nil
}

// Restamp implements [Documents].
func (d *database) Restamp(_ context.Context, _ string, s *couch.StoredDocument, ref leaseclient.Ref) error {
	if d.before != nil {
		if err := d.before(s, ref); err != nil {
			return err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := range d.docs {
		if d.docs[i].ID == s.ID {
			if string(d.docs[i].Body) != string(s.Body) {
				return couch.ErrChanged
			}
			d.docs[i].Stamp = &fence.Stamp{LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: ref.Token, CommitID: "commit_new"}
			d.moves[s.ID] = ref
			return nil
		}
	}
	return couch.ErrChanged
}

// store is the real scripts in virtual time, with what runs have reported of their leases.
type store struct {
	*valkeystore.Store
	t      *testing.T
	valkey *leasetest.Valkey
	link   *leasetest.Link

	mu sync.Mutex
	// acquired counts the requests by lock key, and granted the leases. active has the leases that were not released, by id.
	acquired map[string]int
	granted  int
	active   map[string]bool
	most     int
	// logs has the open commits by lock key.
	logs map[string][]leaseclient.Entry
}

func newStore(t *testing.T) *store {
	t.Helper()
	s := &store{t: t, valkey: leasetest.NewValkey(t), acquired: map[string]int{}, active: map[string]bool{}, logs: map[string][]leaseclient.Entry{}}
	s.link = s.valkey.Link(t)
	// The keepers of a run read the system's clock, so the store's clock starts there.
	clock, times := &leasetest.Clock{}, leaseclient.DefaultTimePolicy()
	clock.Suspend(leaseclient.SystemClock().Boot())
	times.DefaultTTL = times.MaxTTL
	var err error
	s.Store, err = valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: s.link.Dial, Clock: clock, Policy: times, TrustHistory: true})
	require.NoError(t, err, "open the store")
	t.Cleanup(s.Close)
	_, err = s.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
	require.NoError(t, err, "create the namespace")
	return s
}

func (s *store) leased(r leaseclient.AcquireRequest, a *leaseclient.Acquired, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acquired[r.Identity.LockKey()]++
	if a != nil {
		s.granted++
		s.active[a.Lease.LeaseID] = true
		s.most = max(s.most, len(s.active))
	}
}

func (s *store) released(l leaseclient.Lease, _ leaseclient.Call, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.active, l.LeaseID)
}

func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Second)}
}

var operator = leaseclient.Owner{PrincipalID: "operator", ClientID: "c", CredentialID: "other", InstanceID: "other"}

// end has a lease expire, or has an operator end it.
func (s *store) end(ref leaseclient.Ref, to leaseclient.State) {
	defer s.released(leaseclient.Lease{LeaseID: ref.LeaseID}, leaseclient.Call{}, nil)
	if to == leaseclient.StateExpired {
		time.Sleep(leaseclient.DefaultTimePolicy().MaxTTL + time.Second) // virtual time
		return
	}
	_, err := s.Invalidate(s.t.Context(), leaseclient.InvalidateRequest{
		Call: newCall(), To: to, Identity: ref.Identity, LeaseID: ref.LeaseID, Token: ref.Token, Admin: operator,
		Reason: "test", Incident: "incident", CorrelationID: "corr", DecisionID: "decision",
	})
	assert.NoError(s.t, err, "end the lease")
}

// isActive reports whether the store calls a lease active.
func (s *store) isActive(leaseID string) bool {
	in, err := s.Inspect(s.t.Context(), leaseclient.InspectRequest{LeaseID: leaseID, Deadline: newCall().Deadline})
	return err == nil && in.Lease.State == leaseclient.StateActive
}

// damage replaces the counter of the only lock by a value of another type.
func (s *store) damage() {
	keys := s.valkey.Keys()
	at := slices.IndexFunc(keys, func(key string) bool { return strings.Contains(key+":", ":fence:") })
	require.GreaterOrEqual(s.t, at, 0, "a counter among %v", keys)
	conn, err := s.valkey.Dial()
	require.NoError(s.t, err)
	defer conn.Close()
	_, _ = fmt.Fprintf(conn, "*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$1\r\nx\r\n", len(keys[at]), keys[at])
	_, err = conn.Read(make([]byte, 16))
	require.NoError(s.t, err, "overwrite the counter")
}

// LoggedOf implements [Log].
func (s *store) LoggedOf(_ context.Context, key string) (leaseclient.Logged, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return leaseclient.Logged{LockKey: key, Total: len(s.logs[key]), Entries: slices.Clone(s.logs[key])}, nil
}

// setup is a database and a lease store, with the reports of a run.
type setup struct {
	t     *testing.T
	docs  *database
	store *store
	left  map[string]Unmoved
	pages []string
}

// newSetup returns an empty setup.
func newSetup(t *testing.T) *setup {
	return &setup{
		t: t, docs: &database{t: t, moves: map[string]leaseclient.Ref{}}, left: map[string]Unmoved{},
		store: newStore(t),
	}
}

// rules is a policy for the database "db", whose documents belong to their own target.
const rules = `
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch:
  rules:
    - {database: db, documents: "off:*", fence: "off"}
    - {database: db, documents: "shared:*", identity: {target_id: "{doc.target}"}, locks: shared}
    - {database: db, documents: "_design/fenced", identity: {target_id: design}}
    - {database: db, documents: "?-*", identity: {target_id: "{doc.target}"}}
`

// options returns the options of a run over the setup.
func (s *setup) options(mod ...func(*Options)) Options {
	s.t.Helper()
	p, err := policy.Parse([]byte(rules), policy.ParseOptions{Classes: []string{leaseclient.DefaultComponent}})
	require.NoError(s.t, err)
	o := Options{
		Documents: s.docs, Log: s.store, Store: s.store, Policy: p, Database: "db", Wait: time.Millisecond, PageSize: 3, Execution: "execution_test",
		Owner:     leaseclient.Owner{PrincipalID: "prn", ClientID: "c", CredentialID: "cr", InstanceID: "i"},
		OnAcquire: s.store.leased, OnRelease: s.store.released,
		OnSkipped:  func(l Unmoved) { s.left[l.Document] = l },
		OnPageDone: func(last string, _ int) error { s.pages = append(s.pages, last); return nil },
	}
	for _, m := range mod {
		m(&o)
	}
	return o
}

// run starts a run that must reach the end of the database.
func (s *setup) run(mod ...func(*Options)) *Report {
	s.t.Helper()
	r, err := Run(s.t.Context(), s.options(mod...))
	require.NoError(s.t, err)
	require.True(s.t, r.Finished, "r.Finished is false: %+v", r)
	if len(s.store.active) != 0 {
		s.t.Errorf("%d leases are still held", len(s.store.active))
	}
	return r
}

func TestEveryReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		s.docs.put("a-move", `{"target":"x"}`, "old")
		s.docs.put("b-current", `{"target":"x"}`, "x")
		s.docs.put("c-unresolved", `{}`, "old")
		s.docs.put("d-unstamped", `{"target":"x"}`, "")
		s.docs.put("denied", `{"target":"x"}`, "old")
		s.docs.put("off:1", `{"target":"x"}`, "old")
		s.docs.put("shared:1", `{"target":"x"}`, "old")
		s.docs.put("_design/plain", `{}`, "")
		s.docs.put("_design/fenced", `{}`, "old")
		s.docs.docs = append(s.docs.docs, couch.StoredDocument{ID: "z-long", Err: couch.ErrTooLong}, couch.StoredDocument{ID: "z-odd", Err: couch.ErrUnreadable})
		for _, dry := range []bool{true, false} {
			clear(s.left)
			r := s.run(func(o *Options) { o.DryRun = dry })
			want := "map[current:1 design_document:1 shared:1 unfenced:1 unstamped:1] map[denied:1 fenced_design_document:1 too_long:1 unreadable_stamp:1 unresolved:1]"
			if got := fmt.Sprint(r.Left, " ", r.Skipped); got != want || r.Read != 11 || r.Moved != 1 || len(s.left) != 5 {
				t.Errorf("dry %v: %s, %+v", dry, got, r)
			}
			if (len(s.docs.moves) == 0) != dry || (len(s.store.acquired) == 0) != dry || (len(s.pages) == 0) != dry {
				t.Errorf("dry %v: %v %v %v", dry, s.docs.moves, s.store.acquired, s.pages)
			}
			if p := r.Pairs; assert.Len(t, p, 1) {
				assert.Equal(t, identity(t, "old").LockKey(), p[0].From, "%+v", p)
				assert.Equal(t, identity(t, "x").Canonical(), p[0].ToIdentity, "%+v", p)
				assert.Equal(t, "[a-move]", fmt.Sprint(p[0].Examples), "%+v", p)
			}
		}
		r := s.run(func(o *Options) { o.Unstamped = true })
		assert.Equal(t, 1, r.Moved, "%+v", r)
		assert.Equal(t, 1, r.Stamped, "%+v", r)
		assert.Equal(t, identity(t, "x").LockKey(), s.docs.moves["d-unstamped"].LockKey, "%+v", r)
	})
}

func TestADocumentThatChangesIsReadAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		for _, id := range []string{"a-once", "b-always", "c-gone", "d-other", "e-moved"} {
			s.docs.put(id, `{"target":"x"}`, "old")
		}
		n := map[string]int{}
		var mu sync.Mutex
		s.docs.before = func(d *couch.StoredDocument, _ leaseclient.Ref) error {
			time.Sleep(time.Millisecond) // virtual time: a write takes a moment, or the run would try for ever
			mu.Lock()
			defer mu.Unlock()
			n[d.ID]++
			switch {
			case d.ID == "a-once" && n[d.ID] == 1, d.ID == "b-always":
				s.docs.put(d.ID, fmt.Sprintf(`{"target":"x","n":%d}`, n[d.ID]), "old")
			case d.ID == "c-gone":
				s.docs.mu.Lock()
				s.docs.docs = slices.DeleteFunc(s.docs.docs, func(o couch.StoredDocument) bool { return o.ID == d.ID })
				s.docs.mu.Unlock()
			case d.ID == "d-other":
				s.docs.put(d.ID, `{"target":"y"}`, "old")
			case d.ID == "e-moved" && n[d.ID] == 1:
				s.docs.put(d.ID, `{"target":"x","by":"another run"}`, "x")
			}
			return nil
		}
		r := s.run(func(o *Options) { o.PageSize = 10 })
		assert.Equal(t, 1, r.Moved, "%+v %v", r, n)
		assert.Equal(t, 2, n["a-once"], "%+v %v", r, n)
		assert.GreaterOrEqual(t, n["b-always"], minMoveAttempts, "%+v %v", r, n)
		assert.Equal(t, ReasonChanged, s.left["b-always"].Reason, "%+v %v %v", r, n, s.left)
		assert.Equal(t, ReasonChanged, s.left["d-other"].Reason, "%+v %v %v", r, n, s.left)
		assert.Equal(t, 1, r.Left[ReasonGone], "%+v %v %v", r, n, s.left)
		assert.Equal(t, 1, r.Left[ReasonCurrent], "%+v %v %v", r, n, s.left)
		d, _ := s.docs.Read(t.Context(), "db", "a-once")
		assert.Equal(t, `{"target":"x","n":1}`, string(d.Body))
	})
}

func TestHeldLockIsAwaitedOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		for i := range 9 {
			s.docs.put(fmt.Sprintf("a-%d", i), `{"target":"x"}`, "old")
		}
		s.docs.put("b-free", `{"target":"y"}`, "old")
		other, err := s.store.Acquire(t.Context(), leaseclient.AcquireRequest{
			Call: newCall(), Identity: identity(t, "x"), Owner: operator, ExecutionID: "e", JobID: "j", TraceID: "t",
		})
		require.NoError(t, err, "another holder")
		begin := time.Now()
		o := s.options(func(o *Options) { o.Wait = 700 * time.Millisecond })
		r, err := Run(t.Context(), o)
		if assert.NoError(t, err) {
			assert.Equal(t, 1, r.Moved, "%+v", r)
			assert.Equal(t, 9, r.Skipped[ReasonHeld], "%+v", r)
			assert.Len(t, s.left, 9, "%+v", r)
		}
		if took := time.Since(begin); took < o.Wait || took > 3*o.Wait {
			t.Errorf("it took %v", took)
		}
		if !s.store.isActive(other.Lease.LeaseID) || len(s.store.active) != 0 {
			t.Error("somebody else's lease was touched, or an own one kept")
		}
	})
}

func TestManyLocksAreAcquiredOnceWithinLeaseLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		const n = 2 * MaxLeases
		for i := range n {
			s.docs.put(fmt.Sprintf("a-%04d", i), fmt.Sprintf(`{"target":"x%d"}`, i), "old")
		}
		r := s.run(func(o *Options) { o.PageSize = 50 })
		if r.Moved != n || len(s.store.acquired) != n || s.store.granted != n || s.store.most > MaxLeases+2*concurrency {
			t.Errorf("%d moved, %d locks in %d leases, %d at once", r.Moved, len(s.store.acquired), s.store.granted, s.store.most)
		}
		// With few locks, each lease is acquired only once, however many documents it has.
		s = newSetup(t)
		for i := range n {
			s.docs.put(fmt.Sprintf("a-%04d", i), fmt.Sprintf(`{"target":"x%d"}`, i%5), "old")
		}
		if r := s.run(); r.Moved != n || s.store.granted != 5 {
			t.Errorf("%d moved in %d leases", r.Moved, s.store.granted)
		}
	})
}

func TestLeaseLossDuringRelock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for state, want := range map[leaseclient.State]Reason{leaseclient.StateExpired: "", leaseclient.StateRevoked: ReasonTaken, leaseclient.StateReleased: ReasonTaken} {
			s := newSetup(t)
			for i := range 6 {
				s.docs.put(fmt.Sprintf("a-%d", i), `{"target":"x"}`, "old")
			}
			// Virtual time would stand still while writes wait in a sync.Once.
			var begun atomic.Bool
			ended := make(chan struct{})
			s.docs.before = func(_ *couch.StoredDocument, ref leaseclient.Ref) error {
				if !begun.Swap(true) {
					s.store.end(ref, state)
					close(ended)
				}
				<-ended
				if !s.store.isActive(ref.LeaseID) {
					return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
				}
				return nil
			}
			r := s.run()
			switch {
			case want == "" && (r.Moved != 6 || s.store.granted != 2):
				t.Errorf("%s: %+v, %d leases", state, r, s.store.granted)
			case want != "" && (r.Moved != 0 || r.Skipped[want] != 6 || s.store.granted != 1):
				t.Errorf("%s: %+v, %d leases", state, r, s.store.granted)
			}
		}
	})
}

func TestAnOpenCommitOfTheOldLockIsWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		for i := range 3 {
			s.docs.put(fmt.Sprintf("a-%d", i), `{"target":"x"}`, "old")
		}
		key := identity(t, "old").LockKey()
		s.store.logs[key] = []leaseclient.Entry{{Commit: leaseclient.Commit{Kind: leaseclient.KindDocument, Target: couch.CommitTarget("db", "a-1")}}}
		r := s.run()
		assert.Equal(t, 2, r.Moved, "%+v", r)
		assert.Equal(t, ReasonUnfinished, s.left["a-1"].Reason, "%+v %v", r, s.left)
		// The open write arrives while the run waits for it, and its content is moved.
		over := time.AfterFunc(pollInterval/2, func() {
			s.docs.put("a-1", `{"target":"x","n":2}`, "old")
			s.store.mu.Lock()
			defer s.store.mu.Unlock()
			clear(s.store.logs)
		})
		defer over.Stop()
		r = s.run(func(o *Options) { o.Wait = 20 * time.Second })
		d, _ := s.docs.Read(t.Context(), "db", "a-1")
		assert.Equal(t, 1, r.Moved, "%+v", r)
		assert.Equal(t, `{"target":"x","n":2}`, string(d.Body), "%+v", r)
		// Where the log is too long to be read, every document of the lock is skipped.
		s.docs.put("a-1", `{"target":"x"}`, "old")
		o := s.options()
		o.Log = longLog{}
		if r, err := Run(t.Context(), o); assert.NoError(t, err) {
			assert.Zero(t, r.Moved, "%+v", r)
			assert.Equal(t, 1, r.Skipped[ReasonUnfinished], "%+v", r)
		}
	})
}

// busyLog is the log of a lock whose worker always has an open commit of the same document.
type busyLog struct {
	target string
	looks  atomic.Uint64
}

// LoggedOf implements [Log].
func (l *busyLog) LoggedOf(_ context.Context, key string) (leaseclient.Logged, error) {
	return leaseclient.Logged{LockKey: key, Total: 1, Entries: []leaseclient.Entry{{
		Seq: l.looks.Add(1), Commit: leaseclient.Commit{Kind: leaseclient.KindDocument, Target: l.target},
	}}}, nil
}

func TestWaitForBusyWorkerOfOldLockIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		s.docs.put("a-1", `{"target":"x"}`, "old")
		log := &busyLog{target: couch.CommitTarget("db", "a-1")}
		if r := s.run(func(o *Options) { o.Log, o.Wait = log, time.Minute }); r.Moved != 1 || log.looks.Load() != 3 {
			t.Errorf("%+v after %d looks", r, log.looks.Load())
		}
	})
}

// longLog is a log that was not read completely.
type longLog struct{}

// LoggedOf implements [Log].
func (longLog) LoggedOf(_ context.Context, key string) (leaseclient.Logged, error) {
	return leaseclient.Logged{LockKey: key, Total: 1}, nil
}

func TestRelockResumesAfterInterruption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		for i := range 10 {
			s.docs.put(fmt.Sprintf("a-%d", i), `{"target":"x"}`, "old")
		}
		ctx, stop := context.WithCancel(t.Context())
		o := s.options()
		o.OnPageDone = func(last string, _ int) error {
			s.pages = append(s.pages, last)
			if last == "a-5" {
				stop()
			}
			return nil
		}
		r, err := Run(ctx, o)
		require.ErrorIs(t, err, ErrInterrupted, "%+v", r)
		require.Equal(t, "a-5", r.Last, "%+v", r)
		require.Equal(t, 6, r.Moved, "%+v", r)
		require.False(t, r.Finished, "r.Finished is true: %+v", r)
		require.Empty(t, s.store.active, "%+v", r)
		r = s.run(func(o *Options) { o.After = r.Last })
		assert.Equal(t, 4, r.Read, "%+v", r)
		assert.Equal(t, 4, r.Moved, "%+v", r)
		assert.Equal(t, "[a-2 a-5 a-8 a-9]", fmt.Sprint(s.pages), "%+v", r)
		// The run ends where its checkpoint cannot be written.
		broken := errors.New("the disk is full")
		o.OnPageDone = func(string, int) error { return broken }
		_, err = Run(t.Context(), o)
		assert.ErrorIs(t, err, broken)
	})
}

func TestInterruptionWaitsForMoveThatFollowedAnOpenCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		key := identity(t, "old").LockKey()
		for _, id := range []string{"a-0", "a-1", "a-2"} {
			s.docs.put(id, `{"target":"x"}`, "old")
			commit := leaseclient.Commit{Kind: leaseclient.KindDocument, Target: couch.CommitTarget("db", id)}
			s.store.logs[key] = append(s.store.logs[key], leaseclient.Entry{Commit: commit})
		}
		// Only the commit of a-0 finishes, and the run is interrupted while it moves that document.
		time.AfterFunc(pollInterval/2, func() {
			s.store.mu.Lock()
			defer s.store.mu.Unlock()
			s.store.logs[key] = s.store.logs[key][1:]
		})
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		held := make(chan bool, 1)
		s.docs.before = func(_ *couch.StoredDocument, ref leaseclient.Ref) error {
			stop()
			time.Sleep(time.Second) // virtual time
			held <- s.store.isActive(ref.LeaseID)
			return nil
		}

		r, err := Run(ctx, s.options(func(o *Options) { o.Wait = time.Minute }))

		require.ErrorIs(t, err, ErrInterrupted)
		assert.Equal(t, 1, r.Moved, "%+v", r)
		assert.True(t, <-held, "the lease was released during the write")
		assert.Empty(t, s.store.active)
	})
}

func TestUnavailableServerIsRetriedThenFailsRelock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		s.docs.put("a-1", `{"target":"x"}`, "old")
		n := 0
		s.docs.paged = func(context.Context) error {
			if n++; n < 3 {
				return &leaseclient.Error{Code: leaseclient.CodeUpstreamUnavailable, Op: "read documents"}
			}
			return nil
		}
		r := s.run()
		assert.Equal(t, 1, r.Moved, "%+v", r)
		assert.Equal(t, 3, n, "%+v", r)
		s.docs.put("a-1", `{"target":"x"}`, "old")
		s.store.link.SetDown(true)
		synctest.Wait()
		r, err := Run(t.Context(), s.options())
		if assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%v %+v", err, r) {
			assert.Empty(t, r.Last, "%v %+v", err, r)
			assert.False(t, r.Finished, "r.Finished is true: %v %+v", err, r)
		}
		// A damaged lock is skipped. Other locks are not affected.
		s.store.link.SetDown(false)
		time.Sleep(time.Minute) // virtual time: the store connects again
		s.store.damage()
		r = s.run()
		assert.Equal(t, 1, r.Skipped[ReasonDamaged], "%+v", r)
		s.docs.paged = func(context.Context) error {
			return &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "read documents"}
		}
		_, err = Run(t.Context(), s.options())
		assert.Equal(t, leaseclient.CodeAccessDenied, leaseclient.CodeOf(err), "%v", err)
	})
}

// TestHungServerDoesNotBlockInterruption: the end of a run does not wait for the answer of a server.
func TestHungServerDoesNotBlockInterruption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSetup(t)
		ctx, stop := context.WithCancel(t.Context())
		s.docs.paged = func(ctx context.Context) error {
			stop()
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(20 * time.Second):
				return errors.New("it was waited for")
			}
		}
		_, err := Run(ctx, s.options())
		assert.ErrorIs(t, err, ErrInterrupted)
	})
}

func TestCouchDBErrorsDuringMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, err := range map[Reason]error{
			ReasonRefused:    fmt.Errorf("%w: it answered 413", couch.ErrRefused),
			ReasonTooLong:    &leaseclient.Error{Code: leaseclient.CodeTooLarge, Op: "move"},
			ReasonUnknown:    &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "move"},
			ReasonUnfinished: &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin"},
			ReasonDamaged:    &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin", Err: leaseclient.ErrDamaged},
		} {
			s := newSetup(t)
			s.docs.put("a-1", `{"target":"x"}`, "old")
			s.docs.put("b-1", `{"target":"y"}`, "old")
			s.docs.before = func(d *couch.StoredDocument, _ leaseclient.Ref) error {
				if d.ID == "a-1" {
					return err
				}
				return nil
			}
			r := s.run()
			assert.Equal(t, 1, r.Moved, "%s: %+v", want, r)
			assert.Equal(t, 1, r.Skipped[want], "%s: %+v", want, r)
		}
	})
}

func TestCheckpointRequiresSameParams(t *testing.T) {
	path := filepath.Join(t.TempDir(), "place")
	w := Params{Database: "db", Documents: "*", Policy: "digest"}
	p, after, err := OpenCheckpoint(path, w)
	require.NoError(t, err, "%q", after)
	require.Empty(t, after)
	for _, last := range []string{"a", "b \u00e9\n\"c"} {
		require.NoError(t, p.Save(last, 2))
		if q, after, err := OpenCheckpoint(path, w); assert.NoError(t, err, "%q", after) {
			assert.Equal(t, last, after)
			assert.Equal(t, 2, q.Skipped(), "%q", after)
		}
	}
	// The next run keeps the number of documents that earlier runs have skipped.
	p, _, err = OpenCheckpoint(path, w)
	require.NoError(t, err)
	require.NoError(t, p.Save("c", 3))
	p, _, err = OpenCheckpoint(path, w)
	if assert.NoError(t, err, "%+v", p) {
		assert.Equal(t, 5, p.Skipped(), "%+v", p)
	}
	for _, other := range []Params{{Database: "other", Documents: "*", Policy: "digest"}, {Database: "db", Documents: "a*", Policy: "digest"}, {Database: "db", Documents: "*", Policy: "new"}, {Database: "db", Documents: "*", Policy: "digest", Unstamped: true}, {Server: "elsewhere", Database: "db", Documents: "*", Policy: "digest"}} {
		_, _, err := OpenCheckpoint(path, other)
		assert.ErrorIs(t, err, ErrCheckpointMismatch, "%+v", other)
	}
	if entries, err := os.ReadDir(filepath.Dir(path)); assert.NoError(t, err) {
		assert.Len(t, entries, 1)
	}
	for _, text := range []string{"", "{}", `{"version":2}`, `{"version":1,"more":1}`, strings.Repeat("x", maxCheckpointBytes+1)} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		if _, _, err := OpenCheckpoint(path, w); err == nil {
			t.Errorf("%.20q was read", text)
		}
	}
	for range 2 {
		assert.NoError(t, p.Remove())
	}
	if _, _, err := OpenCheckpoint(filepath.Join(t.TempDir(), "no", "place"), w); err == nil {
		t.Error("it was kept nowhere")
	}
	pipe := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	if _, _, err := OpenCheckpoint(pipe, w); err == nil {
		t.Error("a pipe keeps nothing")
	}
}
