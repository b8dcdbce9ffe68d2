package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

const (
	// tokenSeeds is how many runs each seed of the simulation stands for, and tokenSteps the length of one.
	tokenSeeds = 3
	tokenSteps = 24
	// longTTL outlasts all steps but the one that lets leases expire.
	longTTL = 4 * time.Minute
	// commitTime ends the wait of a commit for the renewal of a local lease.
	commitTime = time.Second
)

// grant is a lease that a process was told of. Its holder keeps trying to commit under it, whatever happens.
type grant struct {
	leaseclient.Lease
	holder *valkeystore.Store
	job    bool
	// revoked and released are set when a process was told that it has ended the lease.
	revoked, released bool
	// wrote is set after a commit, and taken when somebody else has tried to end the lease.
	wrote, taken bool
}

func (g *grant) String() string { return fmt.Sprintf("%s/%d", g.Identity.TargetID, g.Token) }

// tokenWorld is one run with two processes and two locks, of which the store may keep one when it is idle.
type tokenWorld struct {
	t      *testing.T
	random *rand.Rand
	valkey *leasetest.Valkey
	couch  couchtest.Server
	stores []*valkeystore.Store
	locks  []leaseclient.Identity
	// states restart the store into each state that it has had.
	states []func()
	grants map[string]*grant
	// granted and committed have the highest token of each lock.
	granted, committed map[leaseclient.Identity]uint64
	// down is set while the registry is unreachable. afterWrite, when set, happens before the
	// answer to the next write to the registry.
	down       bool
	afterWrite func()
	history    []string
	// ofAPI makes most leases those of the lease API, which any process tries to renew.
	ofAPI bool
}

// newTokenWorld returns a world whose processes have a registry.
func newTokenWorld(t *testing.T, seed uint64) *tokenWorld {
	w := emptyTokenWorld(t, seed)
	couch := client.Couch{URL: &url.URL{Scheme: "http", Host: registryHost}, Transport: w}
	for range 2 {
		w.stores = append(w.stores, w.open(valkeystore.Options{
			Registry: must(registry.Open(registry.Options{Couch: couch, Database: "db", Namespace: "fencerider"})),
			OnAlert:  w.failOnOperatorAlert,
		}))
	}
	must(w.stores[0].Init(t.Context(), valkeystore.InitOptions{Shards: 1}))
	return w
}

// emptyTokenWorld returns a world without processes and without a namespace.
func emptyTokenWorld(t *testing.T, seed uint64) *tokenWorld {
	w := &tokenWorld{
		t: t, random: rand.New(rand.NewPCG(seed, 1)), valkey: leasetest.NewValkey(t), grants: map[string]*grant{},
		couch:   couchtest.Server{Docs: map[string]*couchtest.Document{}, Rule: couchtest.Anybody},
		granted: map[leaseclient.Identity]uint64{}, committed: map[leaseclient.Identity]uint64{},
	}
	for _, key := range targets {
		id := leaseclient.Identity{TenantID: "tenant", ProgramID: "program", TargetNamespace: "ns", TargetID: key, ActorName: "actor"}
		w.locks = append(w.locks, must(id.Normalize()))
	}
	return w
}

// open starts a process.
func (w *tokenWorld) open(o valkeystore.Options) *valkeystore.Store {
	o.URL, o.Clock, o.Bound, o.MaxIdleLocks = "valkey://valkey.invalid:1", &leasetest.Clock{}, time.Millisecond, 1
	o.Dial = func(context.Context, string) (net.Conn, error) { return w.valkey.Dial() }
	s := must(valkeystore.Open(o))
	w.t.Cleanup(s.Close)
	return s
}

func (w *tokenWorld) failOnOperatorAlert(a valkeystore.Alert) {
	w.check(a.Kind == valkeystore.AlertHealed, "an operator is needed: %v", a.Err)
}

// RoundTrip implements [http.RoundTripper]: the way to the registry.
func (w *tokenWorld) RoundTrip(r *http.Request) (*http.Response, error) {
	if w.down {
		return nil, errReset
	}
	var body []byte
	if r.Body != nil {
		body = must(io.ReadAll(r.Body))
	}
	res := serveRegistry(&w.couch, r.Method, r.URL, body)
	res.Request = r
	if fault := w.afterWrite; fault != nil && r.Method == http.MethodPut {
		w.afterWrite = nil
		fault()
	}
	return res, nil
}

func (w *tokenWorld) logf(format string, args ...any) {
	w.history = append(w.history, fmt.Sprintf(format, args...))
}

func (w *tokenWorld) check(holds bool, format string, args ...any) {
	if !holds {
		w.t.Errorf("%s, after:\n%s", fmt.Sprintf(format, args...), strings.Join(w.history, "\n"))
	}
}

func (w *tokenWorld) anyStore() *valkeystore.Store { return w.stores[w.random.IntN(len(w.stores))] }

// retryUntilAnswered repeats a request that has met a connection to the server of before a restart.
func retryUntilAnswered[Q, A any](w *tokenWorld, f func(context.Context, Q) (A, error), request Q) (answer A, err error) {
	for range 10 {
		answer, err = f(w.t.Context(), request)
		if !errors.Is(err, io.ErrClosedPipe) && !errors.Is(err, io.EOF) {
			break
		}
	}
	return answer, err
}

func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Minute)}
}

// active returns the lease that the store has for a lock; nil without one, or if nobody was told of it.
func (w *tokenWorld) active(id leaseclient.Identity) *grant {
	in, err := retryUntilAnswered(w, w.stores[0].Inspect, leaseclient.InspectRequest{Identity: id, Deadline: newCall().Deadline})
	if err != nil || in.Lease.State != leaseclient.StateActive {
		return nil
	}
	return w.grants[in.Lease.LeaseID]
}

func (w *tokenWorld) acquire(id leaseclient.Identity, job bool) *grant {
	job = job && (!w.ofAPI || w.random.IntN(5) == 0)
	s, local := w.anyStore(), !job && w.ofAPI && w.random.IntN(4) > 0
	return w.acquireAt(s, id, job, local)
}

func (w *tokenWorld) acquireAt(s *valkeystore.Store, id leaseclient.Identity, job, local bool) *grant {
	a, err := retryUntilAnswered(w, s.Acquire, leaseclient.AcquireRequest{
		Call: newCall(), Identity: id, Brief: job, Local: local, TTL: longTTL, MaxLifetime: longTTL, ExecutionID: "e", JobID: "j", TraceID: "t",
		Owner: leaseclient.Owner{PrincipalID: "worker", ClientID: "client", CredentialID: "credential", InstanceID: "instance"},
	})
	if err != nil {
		w.logf("%s is not granted: %v", id.TargetID, err)
		return nil
	}
	g := &grant{Lease: a.Lease, holder: s, job: job}
	w.logf("%v is granted; for a job: %v; local: %v", g, job, local)
	w.check(g.Token > w.granted[id], "%v is granted after token %d", g, w.granted[id])
	if before := w.grants[a.Predecessor]; before != nil && !before.taken {
		for _, other := range w.grants {
			between := other.Identity == id && other.wrote && other.Token > before.Token
			w.check(!between, "%v names %v as its predecessor, and %v has written", g, before, other)
		}
	}
	w.grants[g.LeaseID], w.granted[id] = g, g.Token
	return g
}

// commit reports whether a process gets a write accepted under a lease.
func (w *tokenWorld) commit(s *valkeystore.Store, g *grant) bool {
	c := leaseclient.Commit{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Target: "results", Effect: []byte("x")}
	begun, err := retryUntilAnswered(w, s.Begin, leaseclient.BeginRequest{Ref: g.Ref(), Commits: []leaseclient.Commit{c}, Deadline: time.Now().Add(commitTime)})
	w.logf("a commit under %v: %v", g, err)
	if err != nil {
		return false
	}
	w.check(g.Token >= w.committed[g.Identity], "%v commits after token %d", g, w.committed[g.Identity])
	w.check(!g.revoked, "%v commits after its revocation", g)
	w.check(!g.released, "%v commits after its release", g)
	w.committed[g.Identity], g.wrote = g.Token, true
	ending := leaseclient.Ending{ID: c.ID, Outcome: leaseclient.OutcomeConfirmed, Receipt: begun.Commits[0].Receipt, Forget: true}
	end := func(ctx context.Context, e []leaseclient.Ending) (bool, error) {
		return true, s.End(ctx, g.LockKey, "", e)
	}
	_, err = retryUntilAnswered(w, end, []leaseclient.Ending{ending})
	w.check(err == nil, "the commit under %v does not end: %v", g, err)
	return true
}

// renew reports whether a process gets a lease renewed.
func (w *tokenWorld) renew(s *valkeystore.Store, g *grant) bool {
	_, err := retryUntilAnswered(w, s.Renew, leaseclient.RenewRequest{
		Call: newCall(), Identity: g.Identity, LeaseID: g.LeaseID, PrincipalID: g.PrincipalID, InstanceID: g.InstanceID, Token: g.Token, Once: true,
	})
	w.logf("%v is renewed, by its holder: %v: %v", g, s == g.holder, err)
	return err == nil
}

// maybeRenew has any process try to renew a lease of the API, half of the time.
func (w *tokenWorld) maybeRenew(g *grant) {
	if w.ofAPI && g != nil && !g.job && w.random.IntN(2) == 0 {
		w.renew(w.anyStore(), g)
	}
}

// release is by the holder, or by any process that knows the lease.
func (w *tokenWorld) release(g *grant, byHolder bool) {
	s := w.anyStore()
	r := leaseclient.ReleaseRequest{
		Call: newCall(), Identity: g.Identity, LeaseID: g.LeaseID, PrincipalID: g.PrincipalID, InstanceID: g.InstanceID, Token: g.Token,
	}
	if byHolder && g.job {
		s, r.Brief = g.holder, &leaseclient.BriefRelease{AcquiredBy: g.RequestID}
	} else {
		g.taken = true
	}
	if byHolder && w.ofAPI {
		s = g.holder
	}
	_, err := retryUntilAnswered(w, s.Release, r)
	w.logf("%v is released, as a job's: %v: %v", g, r.Brief != nil, err)
	g.released = g.released || err == nil
}

func (w *tokenWorld) revoke(g *grant) {
	_, err := retryUntilAnswered(w, w.anyStore().Invalidate, leaseclient.InvalidateRequest{
		Call: newCall(), Identity: g.Identity, LeaseID: g.LeaseID, Token: g.Token, To: leaseclient.StateRevoked, Reason: "a test",
		Admin:         leaseclient.Owner{PrincipalID: "operator", ClientID: "client", CredentialID: "key", InstanceID: "instance"},
		CorrelationID: "correlation", DecisionID: "decision",
	})
	w.logf("%v is revoked: %v", g, err)
	g.revoked, g.taken = g.revoked || err == nil, true
}

// reconnect has each process notice that its connections have ended.
func (w *tokenWorld) reconnect() {
	synctest.Wait()
	for _, s := range w.stores {
		for s.Ready(w.t.Context()) != nil && !w.t.Failed() {
			<-time.After(time.Second) // virtual time
		}
	}
}

func (w *tokenWorld) restartInto(state int) {
	w.logf("the store restarts into state %d", state)
	<-time.After(time.Millisecond) // virtual time: no server restarts at once
	w.states[state]()
	w.reconnect()
}

// rollBack restarts the store into an earlier state, mostly a recent one. Whoever finds a lease there commits under it.
func (w *tokenWorld) rollBack() {
	state := len(w.states) - 1 - min(w.random.IntN(len(w.states)), w.random.IntN(8))
	w.restartInto(state)
	for _, id := range w.locks {
		if g := w.active(id); g != nil && w.random.IntN(5) > 0 {
			w.maybeRenew(g)
			_ = w.commit(g.holder, g) || w.commit(w.anyStore(), g)
		}
	}
}

// restart loses nothing, so a lease that could commit before can do so afterwards. In between the store
// may restart once more, with a reservation on its way.
func (w *tokenWorld) restart(g *grant) {
	worked := w.commit(g.holder, g)
	w.logf("the store restarts with its data")
	w.valkey.Restart()
	w.reconnect()
	if w.random.IntN(2) == 0 {
		w.afterWrite = w.valkey.Restart
		w.commit(g.holder, g)
		w.afterWrite = nil
		w.reconnect()
	}
	w.check(w.commit(g.holder, g) || !worked, "%v does not survive a restart that has lost nothing", g)
	if w.ofAPI && worked && !g.job {
		w.check(w.renew(g.holder, g) && w.commit(w.anyStore(), g), "%v does not serve every process after its renewal", g)
	}
}

// step does one thing to one lock.
func (w *tokenWorld) step() {
	id := w.locks[min(w.random.IntN(3), 1)]
	switch g, n := w.active(id), w.random.IntN(20); {
	case n < 5:
		w.rollBack()
	case g == nil:
		if g = w.acquire(id, n < 18); g != nil && w.random.IntN(5) > 0 {
			w.commit(g.holder, g)
		}
	case n < 7:
		w.restart(g)
	case n < 8:
		w.logf("all leases expire")
		<-time.After(longTTL) // virtual time
		w.reconnect()
	default:
		w.end(g, n)
		if g = w.acquire(id, w.random.IntN(8) > 0); g != nil {
			w.commit(g.holder, g)
		}
		if g != nil && w.random.IntN(2) == 0 {
			w.release(g, true)
		}
	}
	if w.ofAPI {
		w.maybeRenew(w.active(id))
	}
	w.logf("state %d", len(w.states))
	w.states = append(w.states, w.valkey.Backup())
}

// end ends a lease before its time, in a way that n chooses.
func (w *tokenWorld) end(g *grant, n int) {
	switch {
	case n < 10:
		w.revoke(g)
	case n < 12:
		// The operator's process dies between the store and the registry.
		w.down = true
		w.revoke(g)
		w.down = false
	default:
		w.release(g, n >= 14)
	}
}

func TestTokensAfterStoreRollback(t *testing.T) { runTokenWorlds(t, false) }

func TestAPILeasesAfterStoreRollback(t *testing.T) { runTokenWorlds(t, true) }

func runTokenWorlds(t *testing.T, ofAPI bool) {
	var all []string
	for seed := *firstSeed * tokenSeeds; seed < (*firstSeed+*seeds)*tokenSeeds && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			w := newTokenWorld(t, seed)
			w.ofAPI = ofAPI
			w.logf("seed %d", seed/tokenSeeds)
			w.states = append(w.states, w.valkey.Backup())
			for i := 0; i < tokenSteps && !t.Failed(); i++ {
				w.step()
			}
			all = append(all, w.history...)
		})
	}
	accepted := func(line string) bool { return strings.HasPrefix(line, "a commit") && strings.HasSuffix(line, "<nil>") }
	require.True(t, slices.ContainsFunc(all, accepted), "no commit was accepted")
}
