package session

import (
	"flag"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

var (
	modelSeed = flag.Uint64("model.seed", 0, "show one run of the model")
	modelRuns = flag.Int("model.runs", defaultRuns, "seeded runs of the model")
)

// TestModel drives sessions through random orders of what a worker, a broker and the connection
// between them can do. It fails when one of the model's rules is broken.
func TestModel(t *testing.T) {
	if *modelSeed != 0 {
		w := newWorld(*modelSeed, sound, true)
		err := w.run()
		t.Logf("%s\n%v", strings.Join(w.trace, "\n"), err)
		return
	}
	var next atomic.Uint64
	var group sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		group.Go(func() {
			for seed := next.Add(1); seed <= uint64(*modelRuns) && !t.Failed(); seed = next.Add(1) {
				if err := newWorld(seed, sound, false).run(); err != nil {
					t.Errorf("seed %d: %v; -model.seed=%d shows it", seed, err, seed)
				}
			}
		})
	}
	group.Wait()
}

// TestModelFindsMistakes plants mistakes, each of which the model must find.
func TestModelFindsMistakes(t *testing.T) {
	for _, f := range []fault{
		sendsRefused, passesAcks, forgetsAnswer, sendsLate, closesAtOnce, overtakes, keepsLost, endsUnsent, opensEarly,
		sendsUncommitted, commitsPart, keepsDropped, passesHeld, keepsHeld, losesHeld, acksHeld, keepsLeases, givesNoCredit,
	} {
		t.Run(string(f), func(t *testing.T) {
			for seed := range uint64(20_000) {
				if err := newWorld(seed+1, f, false).run(); err != nil {
					t.Logf("seed %d: %v", seed+1, err)
					return
				}
			}
			t.Error("the model does not find it")
		})
	}
}
