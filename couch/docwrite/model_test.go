package docwrite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"net/http"
	"net/url"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

var (
	modelRuns = flag.Int("model.runs", defaultRuns, "seeded runs of the model")
	modelSeed = flag.Uint64("model.seed", 0, "one run of the model, shown step by step")
)

// world is one run: a CouchDB, a commit log, and sidecars that are scheduled one step at a
// time. The writer and the effector in it are those of production.
type world struct {
	rng   *rand.Rand
	couch *couchtest.Server
	// flying has writes that have reached CouchDB or will reach it, and for whose answers nobody
	// waits.
	flying []func()
	log    *modelLog
	// fault is a fault that the run puts into the program on purpose.
	fault fault
	// memory has the memos. None expires, so every slow write arrives within [deletionBlockTTL].
	memory fencetest.MemoStore
	// deleting has the documents of which a deletion was admitted, by the name of their memo.
	deleting map[string]bool
	// met has creations in doubt that have met another creation whose deletion may have been under way.
	met map[string]bool
	// calm is set when nothing fails any longer.
	calm bool
	// told has the answers that workers got, by commit id.
	told map[string]string
	// wrote are all writes that were begun.
	wrote map[string]*Write
	users map[string]string
	seq   int
	trace []string
	loud  bool
	err   error
}

// fault is a fault in the program that the model must find.
type fault string

const (
	sound          fault = ""
	deletesAtOnce  fault = "a document is deleted while its creation is in doubt"
	noBarrier      fault = "a write ends as refused while it can still land"
	cutIsRefused   fault = "a connection that was cut is taken for a write that did not happen"
	ignoresUsers   fault = "settlement does not care who may write"
	asksLater      fault = "a write is accepted before it is judged"
	ignoresRoles   fault = "everybody who may read counts as a writer"
	keepsLogin     fault = "settlement stays with a login that has expired"
	ignoresBarrier fault = "the refusal of a barrier is taken for success"
	givesUpBusy    fault = "an accepted write is given up on 429"
	admitsAll      fault = "whom CouchDB has let at a database does not matter"
	oneForAll      fault = "the answer to a group counts for each of its creations"
)

func (w *world) logf(format string, args ...any) {
	if w.loud {
		w.trace = append(w.trace, fmt.Sprintf(format, args...))
	}
}

// fail records the first violation.
func (w *world) fail(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
		w.logf("VIOLATED: %v", w.err)
	}
}

// killed is the panic that ends an actor when it is killed.
type killed struct{}

// actor is a sidecar with its worker. It runs until it waits for a request.
type actor struct {
	w     *world
	name  string
	token uint64
	lock  string
	user  string
	yield func(struct{}) bool
	next  func() (struct{}, bool)
	stop  func()
	done  bool
	// updating is set while the latest request of the actor replaces a revision.
	updating bool
}

// pause lets other actors run. It does not return when the actor was killed.
func (a *actor) pause() {
	if !a.yield(struct{}{}) {
		panic(killed{})
	}
}

// grown makes the stack of an actor as large as the actor needs it, which costs less at once
// than in steps.
//
//go:noinline
func grown() byte {
	var room [12 << 10]byte
	return room[len(logins)]
}

// start starts an actor that runs f.
func (w *world) start(a *actor, f func(a *actor)) *actor {
	a.w = w
	a.next, a.stop = iter.Pull(func(yield func(struct{}) bool) {
		a.yield = yield
		grown()
		defer func() {
			if r := recover(); r != nil {
				if _, ok := r.(killed); !ok {
					panic(r)
				}
			}
		}()
		f(a)
	})
	return a
}

// step runs an actor until its next request.
func (a *actor) step() {
	if _, ok := a.next(); !ok {
		a.done = true
	}
}

// errCut is the error that a sidecar gets when its connection breaks.
var errCut = errors.New("connection reset by peer")

// RoundTrip implements [http.RoundTripper]: the way from an actor to CouchDB.
func (a *actor) RoundTrip(r *http.Request) (*http.Response, error) {
	w := a.w
	var body []byte
	if r.Body != nil {
		var err error
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	user, _, _ := r.BasicAuth()
	method, u := r.Method, *r.URL
	writes := method == http.MethodPut || strings.HasSuffix(u.Path, "/_bulk_docs")
	if w.fault == ignoresRoles && u.Path == "/_session" {
		user = "bob"
	}
	serve := func() *http.Response {
		res := w.couch.Serve(method, &u, user, body)
		if w.fault == oneForAll && u.Path == "/db/_bulk_docs" && res.StatusCode == http.StatusCreated {
			rows, _ := io.ReadAll(res.Body)
			res = couchtest.Reply(201, json.RawMessage(bytes.ReplaceAll(rows, []byte(`"error":`), []byte(`"ok":true,"was":`))))
		}
		if writes {
			w.logf("%s: %s %s %s as %s -> %d", a.name, method, u.Path, clip(body), user, res.StatusCode)
		}
		return res
	}
	a.updating = writes && bytes.Contains(body, []byte(`"_rev"`))
	if !a.yield(struct{}{}) {
		if writes && w.rng.IntN(4) > 0 {
			// The request of a sidecar that is killed has mostly left.
			w.addInFlight(&u, user, body, serve)
		}
		panic(killed{})
	}
	if w.calm {
		return serve(), nil
	}
	switch n := w.rng.IntN(100); {
	case n < 4:
		return couchtest.Error(429, "too_many_requests", "try later"), nil
	case n < 7:
		return couchtest.Error(500, "internal_server_error", "x"), nil
	case n < 9:
		return couchtest.Error(503, "service_unavailable", "x"), nil
	case writes && n < 17:
		w.logf("%s: a write is slow: %s", a.name, clip(body))
		w.addInFlight(&u, user, body, serve)
		return nil, errCut
	case writes && n < 21:
		serve()
		w.logf("%s: the answer is lost", a.name)
		return nil, errCut
	case writes && n < 24 && !bytes.Contains(body, []byte(`"_rev"`)):
		// A gateway repeats the request. Nobody can know of a copy of a creation that it sends later.
		serve()
		return serve(), nil
	case writes && n < 24:
		w.addInFlight(&u, user, body, serve)
		return serve(), nil
	case n < 27:
		return nil, errCut
	}
	res := serve()
	a.pause()
	return res, nil
}

// Memo implements [MemoStore].
func (w *world) Memo(ctx context.Context, scope, name string) (string, error) {
	if w.fault == deletesAtOnce {
		return "", nil
	}
	text, err := w.memory.Memo(ctx, scope, name)
	w.deleting[name] = w.deleting[name] || text == ""
	return text, err
}

// HasMemos implements [MemoStore].
func (w *world) HasMemos(ctx context.Context, scope string) (bool, error) {
	return w.memory.HasMemos(ctx, scope)
}

// KeepMemo implements [MemoStore].
func (w *world) KeepMemo(ctx context.Context, scope, name, commitID string, keep time.Duration) (string, error) {
	x := w.wrote[commitID]
	if d := w.couch.Docs[x.ID]; d != nil && d.Winner().Rev != x.Plan.Tombstone && w.made(x) == nil && w.deleting[name] {
		w.met[commitID] = true
	}
	return w.memory.KeepMemo(ctx, scope, name, commitID, keep)
}

// ReplaceMemo implements [MemoStore].
func (w *world) ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	return w.memory.ReplaceMemo(ctx, scope, name, old, text, keep)
}

// Outcome implements [MemoStore].
func (w *world) Outcome(_ context.Context, _, commitID string) (leaseclient.Outcome, error) {
	return w.log.ended[commitID], nil
}

// mayLandLate reports whether a write is one of the cases that the guarantees name.
func (w *world) mayLandLate(x *Write) bool {
	if w.log.ended[x.Commit.ID] != leaseclient.OutcomeQuarantined {
		return w.met[x.Commit.ID]
	}
	return x.Rev == "" || w.couch.Rule == couchtest.OnlyBob || w.couch.Rule == couchtest.MustChange || len(w.couch.Docs[x.ID].Leaves()) > 1
}

// clip shortens a body for the trace.
func clip(b []byte) string {
	if len(b) > 420 {
		b = b[:420]
	}
	return string(b)
}

// modelLog is the commit log of all locks. Begin accepts only commits of the current lease, and
// only when the log has no commits of an earlier lease. Each actor uses the log as a [fence.Gate]
// through [modelGate].
type modelLog struct {
	current map[string]uint64
	entries map[string][]leaseclient.Entry
	ended   map[string]leaseclient.Outcome
	// began is the highest token under which a commit was accepted, by lock.
	began map[string]uint64
}

// modelGate is the gate of one actor.
type modelGate struct {
	a        *actor
	effector *Replayer
}

var _ fence.Gate = modelGate{}

// settle finishes entries of a lock, and reports whether it could.
func (g modelGate) settle(lock string, which func(leaseclient.Entry) bool) bool {
	log := g.a.w.log
	for tries := 0; tries < 400; {
		i := slices.IndexFunc(log.entries[lock], which)
		if i < 0 {
			return true
		}
		g.a.pause()
		if i = slices.IndexFunc(log.entries[lock], which); i < 0 {
			return true
		}
		e := log.entries[lock][i]
		o, err := g.outcome(e)
		if err != nil {
			tries++
			continue
		}
		g.a.w.logf("%s settles %s: %s", g.a.name, e.ID, o)
		log.end(lock, e.ID, o)
	}
	g.a.w.fail("%s cannot settle the lock %s", g.a.name, lock)
	return false
}

// outcome returns the outcome from the effector, or the one of a fault.
func (g modelGate) outcome(e leaseclient.Entry) (leaseclient.Outcome, error) {
	out, err := g.effector.Settle(context.Background(), []leaseclient.Entry{e}, fence.Claim{})
	if err != nil {
		if g.a.w.fault == givesUpBusy && strings.Contains(err.Error(), "429") {
			return leaseclient.OutcomeRefused, nil
		}
		return "", err
	}
	return out[0], nil
}

func (l *modelLog) end(lock, id string, o leaseclient.Outcome) {
	if i := slices.IndexFunc(l.entries[lock], func(e leaseclient.Entry) bool { return e.ID == id }); i >= 0 {
		l.entries[lock] = slices.Delete(l.entries[lock], i, i+1)
		l.ended[id] = o
	}
}

// Begin implements [fence.Gate].
func (g modelGate) Begin(_ context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	w := g.a.w
	g.a.pause()
	log, lock := w.log, ref.LockKey
	if !g.settle(lock, func(e leaseclient.Entry) bool { return e.Token < ref.Token && log.current[lock] == ref.Token }) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin"}
	}
	if log.current[lock] != ref.Token {
		return nil, &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
	}
	log.began[lock] = ref.Token
	var out []*fence.Accepted
	for _, c := range commits {
		w.seq++
		at := leaseclient.StoreTime(1_750_000_000_000 + int64(w.seq))
		s := fence.Stamp{LockKey: lock, LeaseID: ref.LeaseID, Token: ref.Token, ExecutionID: "e", TraceID: "t", CommitID: c.ID, AcceptedAt: at, NotAfter: at + 5000}
		a := fence.NewAccepted(c, s, leaseTime{leaseclient.SystemClock(), log, lock, ref.Token}, 1, log.ended[c.ID])
		if log.ended[c.ID] == "" {
			log.entries[lock] = append(log.entries[lock], fencetest.EntryOf(a))
			w.logf("%s: %s accepted", g.a.name, c.ID)
		}
		out = append(out, a)
	}
	g.a.pause()
	return out, nil
}

// leaseTime is the clock of a lease. The time limit of a commit passes before a successor can
// settle the commit.
type leaseTime struct {
	leaseclient.Clock
	log   *modelLog
	lock  string
	token uint64
}

// Boot implements [leaseclient.Clock].
func (t leaseTime) Boot() time.Duration {
	if t.log.current[t.lock] != t.token {
		return 1
	}
	return 0
}

// End implements [fence.Gate].
func (g modelGate) End(a *fence.Accepted, o leaseclient.Outcome) {
	g.a.w.log.end(a.Stamp.LockKey, a.Commit.ID, o)
}

// Abandon implements [fence.Gate].
func (g modelGate) Abandon(as ...*fence.Accepted) *fence.Settlement {
	w := g.a.w
	out := make([]leaseclient.Outcome, len(as))
	for i, a := range as {
		if w.fault == cutIsRefused {
			w.log.end(a.Stamp.LockKey, a.Commit.ID, leaseclient.OutcomeRefused)
		}
		g.settle(a.Stamp.LockKey, func(e leaseclient.Entry) bool { return e.ID == a.Commit.ID })
		if out[i] = w.log.ended[a.Commit.ID]; out[i] == "" {
			out[i] = leaseclient.OutcomeUnknown
		}
	}
	s, resolve := fence.NewSettlement(len(as))
	resolve(out)
	return s
}

// logins are the headers of the users, which nobody changes.
var logins = func() map[string]http.Header {
	out := make(map[string]http.Header)
	for _, user := range []string{"admin", "bob", "eve", "wrong", couchtest.Session} {
		r := http.Request{Header: make(http.Header)}
		r.SetBasicAuth(user, "x")
		out[user] = r.Header
	}
	return out
}()

// login is the header of a user.
func login(user string) http.Header { return logins[user] }

// quietTransport is the transport of settlement where a fault is put in. It keeps these requests out of
// the trace.
type quietTransport struct {
	a *actor
}

// RoundTrip implements [http.RoundTripper].
func (q quietTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	switch fault := q.a.w.fault; {
	case fault == ignoresUsers && strings.HasSuffix(r.URL.Path, "/_all_docs"):
		return couchtest.Reply(200, map[string]any{"rows": []any{}}), nil
	case fault == keepsLogin && basicUser(r.Header) == couchtest.Session && q.a.w.couch.SessionExpired:
		return couchtest.Error(500, "internal_server_error", "x"), nil
	case (fault == noBarrier || fault == ignoresBarrier && q.a.w.couch.Rule == couchtest.MustChange) && r.Method == http.MethodPut:
		b, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, err
		}
		if strings.Contains(string(b), `"commit_id":"barrier_`) {
			return couchtest.Reply(201, map[string]any{"ok": true}), nil
		}
		r.Body = io.NopCloser(strings.NewReader(string(b)))
	}
	return q.a.RoundTrip(r)
}

// sidecar makes the writer of an actor.
func (a *actor) sidecar() *Writer {
	base := &url.URL{Scheme: "http", Host: "couch"}
	pending := NewPending()
	e := &Replayer{Client: &Client{Couch: client.Couch{URL: base, Transport: quietTransport{a}}}, Login: login("admin"), Memos: a.w, Pending: pending, StampPath: func() policy.StampPath { return "fence" }, Logger: zap.NewNop()}
	return &Writer{Client: &Client{Couch: client.Couch{URL: base, Transport: a}}, Gate: modelGate{a, e}, Cache: NewCache(), Memos: a.w, Pending: pending, MaxPayload: 1 << 20}
}

// anyRef has the fields that the leases of all actors have in common.
var anyRef = fencetest.Ref("x", 1)

// ref is the lease of an actor.
func (a *actor) ref() leaseclient.Ref {
	r := anyRef
	r.LockKey, r.LeaseID, r.Token = a.lock, fmt.Sprintf("lease_%s_%d", a.lock, a.token), a.token
	return r
}

// work writes some documents, like a worker that reads a document before it writes it.
func (a *actor) work(n int, ids []string) {
	w, out := a.w, a.sidecar()
	for range n {
		if w.rng.IntN(12) == 0 {
			a.writeConcurrently(out, append([]string{couchtest.ForbiddenID}, ids...))
			continue
		}
		w.seq++
		x := &Write{Ref: a.ref(), Commit: leaseclient.Commit{ID: fmt.Sprintf("commit_%s_%d", a.name, w.seq)}, Login: login(a.user), Header: login(a.user)}
		x.Database, x.ID, x.StampPath, x.Doc = "db", ids[w.rng.IntN(len(ids))], "fence", fmt.Appendf(nil, `{"ok":%d}`, w.seq+1)
		x.Shared = true // the locks of the model share their documents
		reader := x.Login
		if w.fault == asksLater {
			reader = login("bob") // nothing is found out about the worker's own user
		}
		if w.rng.IntN(8) == 0 {
			// The sidecar has chosen the id.
			x.ID, x.GeneratedID = fmt.Sprintf("new-%d", w.seq), true
			if w.fault == admitsAll {
				out.Cache.recordAccess(x.Database, x.Login)
			}
		} else if d, err := out.Client.FetchWinner(context.Background(), "db", x.ID, "fence", reader); err != nil {
			continue
		} else if d.Exists && !d.Deleted {
			if x.Rev = d.Rev.String(); w.rng.IntN(2) == 0 {
				x.Doc, x.Deletes = []byte(`{"_deleted":true}`), true
			}
		}
		w.wrote[x.Commit.ID], w.users[x.Commit.ID] = x, a.user
		if w.rng.IntN(4) == 0 {
			x.Doc = append(x.Doc[:len(x.Doc)-1], `,"fill":"`+strings.Repeat("x", 40)+`"}`...)
			out.MaxPayload = 30
		}
		if w.fault == asksLater {
			x.Winner = &Document{}
			if x.Rev != "" {
				x.Winner = &Document{Exists: true, Rev: x.Revision()}
			}
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		res, err := out.Do(ctx, x)
		cancel()
		a.recordResult(x, res, err)
		out.MaxPayload = 1 << 20
	}
}

// made finds the revision that a commit has made.
func (w *world) made(x *Write) *couchtest.Node {
	if d := w.couch.Docs[x.ID]; d != nil {
		for _, n := range d.Order {
			if n.Stamp != nil && n.Stamp.CommitID == x.Commit.ID {
				return n
			}
		}
	}
	return nil
}

// stands compares the answer that a worker got with the database.
func (w *world) stands(a *actor, x *Write) {
	n := w.made(x)
	if n == nil {
		w.fail("%s was told that %s is there, and it is not", a.name, x.Commit.ID)
	} else if x.Rev == "" {
		w.single(x, n)
	}
}

// run is one seeded run.
func run(seed uint64, f fault, loud bool) *world {
	w := &world{
		rng: rand.New(rand.NewPCG(seed, 7)), fault: f, loud: loud, told: map[string]string{}, wrote: map[string]*Write{}, users: map[string]string{},
		log: &modelLog{current: map[string]uint64{"one": 1, "two": 1}, entries: map[string][]leaseclient.Entry{}, ended: map[string]leaseclient.Outcome{}, began: map[string]uint64{}},
	}
	ids := []string{"a", "b"}[:1+w.rng.IntN(2)]
	w.deleting, w.met = map[string]bool{}, map[string]bool{}
	w.couch = &couchtest.Server{Docs: map[string]*couchtest.Document{}, Rule: couchtest.Rule(w.rng.IntN(int(couchtest.NumRules))), WritersSource: writersFunction, OnStored: w.landed}
	user := []string{"bob", "bob", couchtest.Session, couchtest.Session, "eve", "wrong"}[w.rng.IntN(6)]
	expiry, slowness := w.rng.IntN(40), 4<<w.rng.IntN(6)
	if w.rng.IntN(2) == 0 {
		w.couch.Put("a", "bob", false, []byte(`{"ok":0}`))
	}
	actors := []*actor{w.start(&actor{name: "A", token: 1, lock: "one", user: user}, func(a *actor) { a.work(3, ids) })}
	if w.rng.IntN(3) == 0 {
		actors = append(actors, w.start(&actor{name: "C", token: 1, lock: "two", user: "bob"}, func(a *actor) { a.work(2, ids) }))
	}
	// The successor begins at a random time. The first holder is then killed, goes on as if nothing
	// had happened, or comes back with the same lease.
	change, again := w.rng.IntN(40), w.rng.IntN(4) == 0
	for step := 0; step < 3000; step++ {
		w.couch.SessionExpired = step >= expiry
		if step < change && actors[0].updating && w.rng.IntN(3) == 0 {
			change = step
		}
		if step == change {
			a := actors[0]
			if w.rng.IntN(3) > 0 {
				w.logf("A is killed")
				a.stop()
				a.done = true
			}
			next := &actor{name: "B", token: 2, lock: "one", user: "bob"}
			if again {
				// After a restart with the same lease, open commits are finished before the worker
				// goes on.
				next.name, next.token = "A'", 1
				a.stop()
				a.done = true
			}
			w.log.current["one"] = next.token
			actors = append(actors, w.start(next, func(b *actor) {
				g := b.sidecar().Gate.(modelGate)
				g.settle("one", func(leaseclient.Entry) bool { return true })
				b.work(3, ids)
			}))
		}
		if len(w.flying) > 0 && w.rng.IntN(slowness) == 0 {
			w.land()
		}
		if w.rng.IntN(60) == 0 {
			w.replicate(ids)
		}
		var live []*actor
		for _, a := range actors {
			if !a.done {
				live = append(live, a)
			}
		}
		if len(live) == 0 && step > change {
			break
		}
		if len(live) > 0 {
			live[w.rng.IntN(len(live))].step()
		}
	}
	for _, a := range actors {
		a.stop()
	}
	w.finish()
	return w
}

// land lets a slow write arrive.
func (w *world) land() {
	i := w.rng.IntN(len(w.flying))
	f := w.flying[i]
	w.flying = slices.Delete(w.flying, i, i+1)
	w.logf("a slow write arrives")
	f()
}

// replicate adds an edit of another server, beside the existing revisions.
func (w *world) replicate(ids []string) {
	id := ids[w.rng.IntN(len(ids))]
	d := w.couch.Docs[id]
	if d == nil || d.Winner() == nil || d.Winner().Deleted || len(d.Order) > 6 {
		return
	}
	w.seq++
	n := d.Winner()
	body := fmt.Sprintf(`{"_rev":"%d-%032x","_revisions":{"start":%d,"ids":["%032x","%s"]},"from":"phone"}`,
		couchtest.RevOf(n.Rev).Gen+1, 1<<40+w.seq, couchtest.RevOf(n.Rev).Gen+1, 1<<40+w.seq, couchtest.RevOf(n.Rev).Hash)
	w.logf("an edit comes by replication")
	w.couch.Put(id, "bob", true, []byte(body))
}

// landed checks a revision at the moment at which it is added to the database.
func (w *world) landed(id string, n, before, after *couchtest.Node) {
	if n.Stamp == nil {
		return
	}
	if strings.HasPrefix(n.Stamp.CommitID, barrierPrefix) {
		if before.Deleted != after.Deleted || !bytes.Equal(before.Body["ok"], after.Body["ok"]) {
			w.fail("a barrier has changed what readers see of %s", id)
		}
		return
	}
	if n.ResolvesConflict {
		if p := w.couch.Docs[id].Nodes[n.Parent]; p != nil && p.Stamp == nil {
			w.fail("an edit that came by replication was removed")
		}
		return
	}
	if n.Stamp.Token < w.log.began[n.Stamp.LockKey] && before != after && !w.mayLandLate(w.wrote[n.Stamp.CommitID]) {
		w.fail("%s of token %d has landed on %s after the successor's first commit", n.Stamp.CommitID, n.Stamp.Token, id)
	}
	if user := w.users[n.Stamp.CommitID]; !w.couch.MayWrite(user, id) {
		w.fail("%s was written for %s, who may not", n.Stamp.CommitID, user)
	}
	if w.told[n.Stamp.CommitID] == "no" && !w.met[n.Stamp.CommitID] {
		w.fail("%s has landed after its worker was told that it was not written", n.Stamp.CommitID)
	}
}

// finish ends everything that is under way, and checks the result.
func (w *world) finish() {
	w.calm = true
	for lock := range w.log.entries {
		w.log.current[lock]++
		a := w.start(&actor{name: "Z", token: w.log.current[lock], lock: lock, user: "bob"}, func(a *actor) {
			x := &Write{Ref: a.ref(), Commit: leaseclient.Commit{ID: "commit_last_" + lock}, Login: login("bob"), Header: login("bob")}
			x.Database, x.ID, x.StampPath, x.Doc, x.Shared = "db", "last-"+lock, "fence", []byte(`{}`), true
			w.users[x.Commit.ID], w.wrote[x.Commit.ID] = "bob", x
			if _, err := a.sidecar().Do(context.Background(), x); err != nil {
				w.fail("the lock is blocked: %v", err)
			}
		})
		for !a.done {
			a.step()
		}
	}
	for len(w.flying) > 0 {
		w.land()
	}
	for id, x := range w.wrote {
		if w.log.ended[id] == leaseclient.OutcomeRefused && w.made(x) != nil && !w.met[id] {
			w.fail("%s ended as refused and is stored", id)
		}
		if w.log.ended[id] == leaseclient.OutcomeQuarantined && w.couch.Rule >= couchtest.ByRole && x.Plan.Writer && !x.Plan.BodyOmitted && !w.superseded(x) && w.couch.MayWrite(w.users[id], x.ID) {
			w.fail("%s is in quarantine, though any sidecar could finish it", id)
		}
		if w.told[id] == "" && w.log.ended[id] == leaseclient.OutcomeConfirmed && w.made(x) == nil {
			w.fail("%s ended as confirmed and is not there", id)
		}
	}
	w.lost()
}

// single checks that no two workers are told that they have created the same document while both
// creations live.
func (w *world) single(x *Write, n *couchtest.Node) {
	d := w.couch.Docs[x.ID]
	for _, o := range d.Order {
		if o == n || o.Parent != n.Parent || o.Stamp == nil || w.told[o.Stamp.CommitID] != "yes" || w.wrote[o.Stamp.CommitID].Rev != "" {
			continue
		}
		if d.HasLiveDescendant(o) && d.HasLiveDescendant(n) {
			w.fail("%s and %s have both created %s", o.Stamp.CommitID, x.Commit.ID, x.ID)
		}
	}
}

// superseded reports whether a revision other than its own barrier follows the one that a write has found.
func (w *world) superseded(x *Write) bool {
	d := w.couch.Docs[x.ID]
	return d != nil && slices.ContainsFunc(d.Order, func(n *couchtest.Node) bool {
		return n.Parent == x.base().String() && !(&Document{Stamp: n.Stamp}).isBarrierFor(x.Commit.ID)
	})
}

// lost checks accepted writes that their users may make. Such a write ends as refused only when
// something else was written in its place.
func (w *world) lost() {
	for id, x := range w.wrote {
		if w.log.ended[id] != leaseclient.OutcomeRefused || w.told[id] != "" || x.Plan.BodyOmitted || !w.couch.MayWrite(w.users[id], x.ID) {
			continue
		}
		if !w.superseded(x) {
			w.fail("%s was accepted, may be written, and was given up", id)
		}
	}
}

// TestModel runs the writer and the effector against a CouchDB that is slow, answers late or
// twice or not at all, with sidecars that are killed at every step and successors that begin
// at any time.
func TestModel(t *testing.T) {
	if *modelSeed != 0 {
		w := run(*modelSeed, sound, true)
		t.Logf("%s\n%v", strings.Join(w.trace, "\n"), w.err)
		return
	}
	// The garbage of one run is small, and all of it is garbage.
	defer debug.SetGCPercent(debug.SetGCPercent(800))
	var next atomic.Uint64
	var group sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		group.Go(func() {
			for seed := next.Add(1); seed <= uint64(*modelRuns) && !t.Failed(); seed = next.Add(1) {
				if w := run(seed, sound, false); w.err != nil {
					t.Errorf("seed %d: %v; -model.seed=%d shows it", seed, w.err, seed)
				}
			}
		})
	}
	group.Wait()
}

// TestModelDetectsInjectedBugs puts faults into the program, one at a time. The model must find each of
// them.
func TestModelDetectsInjectedBugs(t *testing.T) {
	for _, f := range []fault{deletesAtOnce, noBarrier, cutIsRefused, ignoresUsers, asksLater, ignoresRoles, keepsLogin, ignoresBarrier, givesUpBusy, admitsAll, oneForAll} {
		t.Run(string(f), func(t *testing.T) {
			for seed := range uint64(20_000) {
				if w := run(seed+1, f, false); w.err != nil {
					t.Logf("seed %d: %v", seed+1, w.err)
					return
				}
			}
			t.Error("the model does not find it")
		})
	}
}
