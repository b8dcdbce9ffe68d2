package sim

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

var (
	firstSeed = flag.Uint64("sim.seed", 1, "the first seed")
	seeds     = flag.Uint64("sim.seeds", 8, "how many seeds are run")
)

// The times of the sidecars. Every time and every sleep in this package is virtual.
const (
	ttl       = 3 * time.Second
	bound     = 2 * time.Second
	claimTime = 2 * time.Second
	hold      = 12 * time.Second
)

// The phases of a run.
const (
	faultTime    = 90 * time.Second
	recoveryTime = 30 * time.Second
	calmTime     = 5 * time.Second
)

const policyText = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: db, identity: {target_id: "{doc.target_id}"}}]}
`

var targets = []string{"x", "y"}

// world is one run.
type world struct {
	*checker
	clock  leasetest.Clock
	policy *policy.Policy
	store  *leasetest.Valkey
	// registry has the documents of the registry. The lock of the judge guards it.
	registry couchtest.Server
	workers  []*worker
	// group owns every goroutine of the run.
	group sync.WaitGroup

	dice   sync.Mutex
	random *rand.Rand
}

// must is for results that only a mistake in this package can spoil.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (w *world) intN(n int) int {
	w.dice.Lock()
	defer w.dice.Unlock()
	return w.random.IntN(n)
}

func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(1+w.intN(int(d.Milliseconds()))) * time.Millisecond
}

// faultHits is true for one call in n, while the faults last.
func (w *world) faultHits(n int) bool { return time.Since(w.start) < faultTime && w.intN(n) == 0 }

// stall stops one caller in n for a while.
func (w *world) stall(n int, longest time.Duration) {
	if w.faultHits(n) {
		time.Sleep(w.upTo(longest))
	}
}

// fault does one fault to a sidecar or to the store. serial numbers the faults.
func (w *world) fault(serial int) {
	k := w.workers[w.intN(len(w.workers))]
	s, d := k.sidecar.Load(), w.upTo(2*ttl)
	switch n := w.intN(12); {
	case n < 3:
		w.logf("requests of %s are late for %v", s.name, d)
		s.requests.shut(d)
	case n < 6:
		w.logf("answers to %s are late for %v", s.name, d)
		s.answers.shut(d)
	case n < 8:
		w.logf("answers to %s are lost for %v", s.name, d)
		s.answers.shut(d + time.Millisecond)
		time.AfterFunc(d, s.cut)
	case n < 11:
		w.logf("%s is killed", s.name)
		k.sidecar.Store(w.startSidecar(fmt.Sprint(k.name, serial), s.kill()))
	default:
		w.logf("the lease store restarts")
		w.store.Restart()
	}
}

// transientKey returns a target that all workers use for a few seconds. A fault leaves records on a lock that keep its
// calls off the fast path of the scripts, so only such targets take that path often.
func (w *world) transientKey() string {
	return fmt.Sprint("passing-", int(time.Since(w.start)/(2*ttl)))
}

// simulate runs one seed inside a bubble of virtual time.
func simulate(t *testing.T, seed uint64) *checker {
	w := &world{checker: newChecker(), store: leasetest.NewValkey(t), random: rand.New(rand.NewPCG(seed, 0)), policy: must(policy.Parse([]byte(policyText), policy.ParseOptions{}))}
	w.registry = couchtest.Server{Docs: map[string]*couchtest.Document{}, Rule: couchtest.Anybody}
	ctx, stop := context.WithTimeout(t.Context(), faultTime+recoveryTime+calmTime)
	defer stop()
	format := valkeystore.LatestFormat
	if seed%4 == 0 {
		format = 2
	}
	var consumers sync.WaitGroup
	for _, name := range []string{"a", "b", "c"} {
		k := &worker{w: w, name: name}
		k.sidecar.Store(w.startSidecar(name+"0", nil))
		if w.workers = append(w.workers, k); len(w.workers) == 1 {
			must(k.sidecar.Load().store.Init(ctx, valkeystore.InitOptions{Shards: 1, Format: format}))
		}
		for _, key := range targets {
			consumers.Go(func() { k.consume(ctx, func() string { return key }) })
		}
		if format == valkeystore.LatestFormat {
			consumers.Go(func() { k.consume(ctx, w.transientKey) })
		}
	}
	if format == 2 {
		consumers.Go(func() { w.operate(ctx) })
	}
	if seed%2 == 0 {
		consumers.Go(w.loseStoreData)
	}
	for serial := 1; w.faultHits(1); serial++ {
		w.fault(serial)
		time.Sleep(w.upTo(5 * time.Second))
	}
	consumers.Wait()
	for _, k := range w.workers {
		k.sidecar.Load().kill()
	}
	w.group.Wait()
	for id, at := range w.open {
		w.require(w.overlapsDataLoss(at, at), "%s was accepted and has not arrived", id)
	}
	for _, key := range targets {
		w.require(w.completed[key], "%s has had no complete job within %v after the last fault", key, recoveryTime)
	}
	w.fastCalls = w.store.FastCalls()
	return w.checker
}

func TestSimulation(t *testing.T) {
	var runs, writes, settlements, recoveries, fastCalls int
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		var j *checker
		synctest.Test(t, func(t *testing.T) { j = simulate(t, seed) })
		if len(j.violations) > 0 {
			t.Fatalf("history:\n%s\n\nseed %d:\n%s", strings.Join(j.history, "\n"), seed, strings.Join(j.violations, "\n"))
		}
		runs, writes, settlements = runs+len(j.runs), writes+len(j.arrived), settlements+j.settlements
		recoveries, fastCalls = recoveries+j.recoveries, fastCalls+j.fastCalls
		t.Logf("up to seed %d: %d runs of jobs, %d writes, %d settlements, %d recoveries, %d calls on the fast path",
			seed, runs, writes, settlements, recoveries, fastCalls)
	}
	if settlements == 0 {
		t.Error("no fault has met a write")
	}
	if onlyFormat2 := *seeds == 1 && *firstSeed%4 == 0; !onlyFormat2 && fastCalls < runs/4 {
		t.Errorf("only %d calls of %d runs have taken the fast path", fastCalls, runs)
	}
}
