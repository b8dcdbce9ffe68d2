package recovery_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
)

// errStep is what a call fails with.
var errStep = errors.New("it fails")

// fakeStores are a lease store, a registry, documents and an audit in memory, in states that real
// ones are not easily brought to. One of their calls may fail.
type fakeStores struct {
	leaseclient.Registry
	// failAt is the call that fails, and stop is called then.
	failAt int
	stop   func()
	calls  []string
	// opened is the epoch with which the namespace was opened; zero while it is closed.
	opened uint64
}

// call notes a call and says whether it fails.
func (w *fakeStores) call(what string) error {
	if w.calls = append(w.calls, what); len(w.calls) != w.failAt {
		return nil
	}
	w.stop()
	return errStep
}

// lock is a target's, by its identity.
func lock(target string) leaseclient.Identity {
	return leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: target, ActorName: "a", WorkflowName: "default", OperationClass: "default"}
}

// Survey implements [leaseclient.Recoverer]. Of two markers one is gone.
func (w *fakeStores) Survey(_ context.Context, shards int) ([]leaseclient.ShardState, error) {
	return []leaseclient.ShardState{{State: "ready", Shards: 2, Epoch: 3}, {State: "absent"}}[:shards], w.call("survey")
}

// Damaged implements [leaseclient.Recoverer].
func (w *fakeStores) Damaged(context.Context, int) (map[string]string, error) {
	return map[string]string{"no lock's": "odd", lock("edited").LockKey(): "edited", lock("broken").LockKey(): "broken"}, w.call("damaged")
}

// counter is what the store has of a lock.
func (w *fakeStores) counter(call, key string, token uint64) (leaseclient.Raised, error) {
	if err := w.call(call); err != nil {
		return leaseclient.Raised{}, err
	}
	switch key {
	case lock("edited").LockKey():
		return leaseclient.Raised{Was: 1, Token: 1, Removed: "edited"}, nil
	case lock("broken").LockKey():
		return leaseclient.Raised{}, fmt.Errorf("%w: broken", leaseclient.ErrDamaged)
	case lock("documents").LockKey():
		return leaseclient.Raised{Unknown: true}, nil
	case lock("sound").LockKey():
		return leaseclient.Raised{Was: token, Token: token}, nil
	}
	return leaseclient.Raised{Token: token}, nil
}

// Preview implements [leaseclient.Recoverer].
func (w *fakeStores) Preview(_ context.Context, _ int, key string, _ leaseclient.Identity, token uint64) (leaseclient.Raised, error) {
	return w.counter("preview", key, token)
}

// StartRecovery implements [leaseclient.Recoverer].
func (w *fakeStores) StartRecovery(context.Context, int, uint64) (leaseclient.Recovery, error) {
	if err := w.call("close"); err != nil {
		return nil, err
	}
	return w, nil
}

// Epoch implements [leaseclient.Recovery].
func (w *fakeStores) Epoch() uint64 { return 3 }

// Generation implements [leaseclient.Recovery].
func (w *fakeStores) Generation() string { return "g" }

// Quiet implements [leaseclient.Recovery].
func (w *fakeStores) Quiet(context.Context) error { return w.call("quiet") }

// Raise implements [leaseclient.Recovery].
func (w *fakeStores) Raise(_ context.Context, key string, _ leaseclient.Identity, token uint64) (leaseclient.Raised, error) {
	return w.counter("raise", key, token)
}

// Finish implements [leaseclient.Recovery].
func (w *fakeStores) Finish(_ context.Context, epoch uint64) error {
	if err := w.call("open"); err != nil {
		return err
	}
	w.opened = epoch
	return nil
}

// Page implements [leaseclient.Registry].
func (w *fakeStores) Page(_ context.Context, after string, _ int) ([]leaseclient.Registered, string, error) {
	next, entry := "more", leaseclient.Registered{Identity: lock("sound"), Token: 7}
	if after == next {
		next, entry = "", leaseclient.Registered{Identity: lock("forgotten"), Token: 7, RevokedThrough: 8}
	}
	return []leaseclient.Registered{entry}, next, w.call("registry")
}

// recover runs a recovery by all of them.
func (w *fakeStores) recover(ctx context.Context, dry bool) (*recovery.Report, error) {
	report, err := recovery.Run(ctx, recovery.Options{
		Store: w, Registry: w, DryRun: dry, NextEpoch: true,
		Documents: func(_ context.Context, f func(recovery.Stamp) error) error {
			stamp := recovery.Stamp{LockKey: lock("documents").LockKey(), Token: 5 << 40}
			for range 10_000 {
				if err := f(stamp); err != nil {
					return err
				}
			}
			return w.call("documents")
		},
		Audit: func(_ context.Context, s recovery.Step) error { return w.call("audit of " + s.Name) },
	})
	report.Took = 0
	return report, err
}

// TestNothingIsOpenedWhenAStepFails has one call after the other fail, or the operator stop the
// recovery there. Only the registry can be done without, since a higher epoch takes its place.
func TestNothingIsOpenedWhenAStepFails(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		for step, reached := 1, true; reached; step++ {
			ctx, cancel := context.WithCancel(t.Context())
			w := &fakeStores{failAt: step, stop: func() {}}
			if stopped {
				w.stop = cancel
			}
			report, err := w.recover(ctx, false)
			cancel()
			if reached = len(w.calls) >= step; !reached {
				break
			}
			failed, open := w.calls[step-1], slices.Index(w.calls, "open")+1
			spared := failed == "registry" && !stopped
			if (err == nil) != spared || spared && report.RegistryError == "" {
				t.Errorf("%s fails, stopped: %v: %v, %+v", failed, stopped, err, report)
			}
			if w.opened > 0 && (step <= open && !spared || w.opened < 5) {
				t.Errorf("%s fails, stopped: %v: opened with epoch %d", failed, stopped, w.opened)
			}
		}
	}
}

// TestADryRunSaysWhatWouldBeDone and does nothing.
func TestADryRunSaysWhatWouldBeDone(t *testing.T) {
	var trial, real fakeStores
	said, err := trial.recover(t.Context(), true)
	require.NoError(t, err)
	for _, call := range trial.calls {
		if !slices.Contains([]string{"survey", "damaged", "registry", "documents", "preview"}, call) {
			t.Errorf("a dry run did: %s", call)
		}
	}
	done, err := real.recover(t.Context(), false)
	if err != nil || done.Epoch != real.opened {
		t.Fatalf("opened with epoch %d: %+v %v", real.opened, done, err)
	}
	want := &recovery.Report{
		Shards: map[string]int{"ready": 1, "absent": 1}, Registered: 2, Raised: 1, Forgotten: 1, Damaged: 3, Removed: 1,
		StillDamaged: map[string]string{"no lock's": "odd", lock("broken").LockKey(): leaseclient.ErrDamaged.Error() + ": broken"},
		Documents:    10_000, Unknown: 1, HighestToken: 5 << 40, EpochBefore: 3, Epoch: 5, Generation: "g",
		Why: []string{
			"a namespace marker is absent", "a fencing token counter was lower than a token that had already been used",
			"some documents are stamped with locks that are missing from the lease store",
			"a lock's record in the lease store is damaged", "a new epoch was requested with --next-epoch",
		},
	}
	if !reflect.DeepEqual(done, want) {
		t.Errorf("done: %+v\nwant: %+v", done, want)
	}
	want.DryRun, want.Generation = true, ""
	if !reflect.DeepEqual(said, want) {
		t.Errorf("said: %+v\nwant: %+v", said, want)
	}
}

// verifyFunc is a store whose proofs end as a test says.
type verifyFunc func(ctx context.Context) error

// Prove implements [leaseclient.Prover].
func (f verifyFunc) Prove(ctx context.Context, _ func(leaseclient.Proof)) (leaseclient.Proof, error) {
	return leaseclient.Proof{}, f(ctx)
}

// TestVerifierRetriesUntilConclusive whether it has forgotten anything, however often that takes,
// and once more when it has started anew meanwhile.
func TestVerifierRetriesUntilConclusive(t *testing.T) {
	for name, tc := range map[string]struct {
		answers []error
		// anew: it starts anew during the first proof.
		anew                bool
		asked, done, failed int
		// jitter is how many more attempts may fail, since a pause can be a quarter shorter.
		jitter int
	}{
		"it is sound":      {answers: []error{nil}, asked: 1, done: 1},
		"it starts anew":   {answers: []error{nil, nil}, anew: true, asked: 2, done: 2},
		"it was away":      {answers: []error{errStep, errStep, nil}, asked: 3, done: 1, failed: 2},
		"it has forgotten": {answers: []error{leaseclient.ErrForgotten}, asked: 1, failed: 1},
		// The pauses grow to a minute.
		"it is away":         {answers: slices.Repeat([]error{errStep}, 100), asked: 65, failed: 65, jitter: 20},
		"it does not answer": {answers: []error{context.DeadlineExceeded}, asked: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				asked, done, failed := 0, 0, 0
				p := recovery.NewVerifier(recovery.VerifierEvents{HistoryChanged: func(int) {}, Done: func(leaseclient.Proof) { done++ }, Failed: func(error) { failed++ }})
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				p.SetStore(verifyFunc(func(ctx context.Context) error {
					if asked++; asked == 1 && tc.anew {
						p.HistoryChanged(0)
					}
					err := tc.answers[asked-1]
					if errors.Is(err, context.DeadlineExceeded) {
						<-ctx.Done()
					}
					return err
				}))
				p.HistoryChanged(0)
				p.HistoryChanged(1)
				p.Run(ctx)
				if more := asked - tc.asked; more < 0 || more > tc.jitter || done != tc.done || failed != tc.failed+more {
					t.Errorf("asked %d times, done %d, failed %d; want %d, %d, %d", asked, done, failed, tc.asked, tc.done, tc.failed)
				}
			})
		})
	}
}
