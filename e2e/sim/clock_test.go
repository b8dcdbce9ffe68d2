package sim

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

const (
	// epochAboveClock is an epoch that the clock reaches only after a century.
	epochAboveClock = 5000
	// restartTime is how long the store needs to restart.
	restartTime = 10 * time.Millisecond
	// steadyTime outlasts the pause of a process that has seen the clock jump.
	steadyTime = 6 * time.Second
)

// clockWorld is a [tokenWorld] without a registry.
type clockWorld struct {
	*tokenWorld
	// trusts is set if the processes continue by themselves after a restart. Otherwise an operator recovers.
	trusts bool
	// clockAlerts counts the alerts about the store's clock.
	clockAlerts atomic.Int32
}

func newClockWorld(t *testing.T, seed uint64, trusts bool, epoch uint64) *clockWorld {
	w := &clockWorld{tokenWorld: emptyTokenWorld(t, seed), trusts: trusts}
	w.logf("seed %d", seed)
	w.startProcesses()
	must(w.stores[0].Init(t.Context(), valkeystore.InitOptions{Shards: 1, Epoch: epoch}))
	w.saveState()
	return w
}

// startProcesses replaces all processes by ones that remember nothing.
func (w *clockWorld) startProcesses() {
	w.logf("the processes start")
	o := valkeystore.Options{TrustHistory: w.trusts, OnAlert: func(a valkeystore.Alert) {
		if a.Kind == valkeystore.AlertClock {
			w.clockAlerts.Add(1)
		} else if w.trusts {
			w.failOnOperatorAlert(a)
		}
	}}
	w.stores = []*valkeystore.Store{w.open(o), w.open(o)}
}

func (w *clockWorld) saveState() {
	w.logf("state %d", len(w.states))
	w.states = append(w.states, w.valkey.Backup())
}

// restore restarts the store into an earlier state, and waits until it takes work.
func (w *clockWorld) restore(state int) {
	w.logf("the store restarts into state %d", state)
	<-time.After(restartTime) // virtual time
	w.states[state]()
	synctest.Wait()
	if !w.trusts {
		w.recover()
	}
	w.reconnect()
}

// recover runs the operator's command, in a process of its own.
func (w *clockWorld) recover() {
	report, err := recovery.Run(w.t.Context(), recovery.Options{Store: w.open(valkeystore.Options{})})
	w.logf("a recovery opens epoch %d: %v", report.Epoch, err)
	require.NoError(w.t, err)
}

// work takes one lease from its grant to its release. It returns the state in which the lease is active.
func (w *clockWorld) work(id leaseclient.Identity, job bool) (g *grant, activeIn int) {
	if w.active(id) != nil {
		w.logf("all leases expire")
		<-time.After(longTTL) // virtual time
		w.reconnect()
	}
	g = w.acquireAt(w.anyStore(), id, job, !job)
	require.NotNil(w.t, g, w.history)
	w.check(w.commit(g.holder, g), "%v cannot commit", g)
	activeIn = len(w.states)
	w.saveState()
	w.release(g, true)
	w.saveState()
	return g, activeIn
}

// step runs a lease or restores a state. Every process tries to commit under a lease that has come back.
func (w *clockWorld) step() {
	if w.random.IntN(3) > 0 {
		w.work(w.locks[w.random.IntN(len(w.locks))], w.random.IntN(4) > 0)
		return
	}
	if w.random.IntN(2) == 0 {
		w.startProcesses()
	}
	w.restore(w.random.IntN(len(w.states)))
	for _, id := range w.locks {
		if g := w.active(id); g != nil {
			for _, s := range append(slices.Clone(w.stores), g.holder) {
				w.renew(s, g)
				w.commit(s, g)
			}
		}
	}
}

func TestTokensWithoutARegistry(t *testing.T) {
	for _, trusts := range []bool{true, false} {
		for _, epoch := range []uint64{0, 1, epochAboveClock} {
			t.Run(fmt.Sprintf("trusted %v, epoch %d", trusts, epoch), func(t *testing.T) {
				for seed := *firstSeed; seed < *firstSeed+(*seeds+3)/4 && !t.Failed(); seed++ {
					synctest.Test(t, func(t *testing.T) {
						w := newClockWorld(t, seed+epoch, trusts, epoch)
						w.ofAPI = true
						first, _ := w.work(w.locks[0], true)
						assert.Equal(t, epoch<<leaseclient.EpochShift+1, first.Token, "the first token")

						for i := 0; i < tokenSteps && !t.Failed(); i++ {
							w.step()
						}
						assert.Zero(t, w.clockAlerts.Load(), "alerts about a clock that is right")
					})
				}
			})
		}
	}
}

func TestJobWithoutARegistrySurvivesARestartAndTakesTheFastPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fastCallsOfAJob = 3 // grant, begin and release
		w := newClockWorld(t, 0, true, 0)
		w.stores = w.stores[:1]
		running := w.acquireAt(w.stores[0], w.locks[0], true, false)
		w.saveState()

		w.restore(len(w.states) - 1)
		assert.True(t, w.commit(running.holder, running), w.history)
		w.release(running, true)

		w.work(w.locks[0], true)
		before := w.valkey.FastCalls()
		w.work(w.locks[0], true)
		assert.Equal(t, fastCallsOfAJob, w.valkey.FastCalls()-before)
	})
}

func TestLaggingClockDoesNotLowerTokens(t *testing.T) {
	const (
		uptime   = time.Minute
		setBack  = 10 * time.Minute
		emptyOne = 0 // the state before the first lease
	)
	// Each world has restarted once, and has granted tokens since.
	begin := func(t *testing.T) (w *clockWorld, sinceRestart int) {
		w = newClockWorld(t, 0, true, 0)
		<-time.After(setBack) // virtual time
		w.restore(emptyOne)
		_, sinceRestart = w.work(w.locks[1], true)
		for range 3 {
			w.work(w.locks[0], true)
		}
		<-time.After(uptime) // virtual time
		w.reconnect()
		w.valkey.SetClockError(-setBack)
		return w, sinceRestart
	}
	finish := func(w *clockWorld, state int) {
		w.restore(state)
		<-time.After(steadyTime) // virtual time
		w.reconnect()
		w.work(w.locks[0], true)
		assert.NotZero(w.t, w.clockAlerts.Load(), "alerts about the clock")
	}

	t.Run("by the store", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w, sinceRestart := begin(t)
			w.startProcesses()
			finish(w, sinceRestart)
		})
	})
	t.Run("by a process that has had no lease", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w, _ := begin(t)
			w.valkey.SetClockError(0)
			w.startProcesses()
			w.reconnect()
			w.valkey.SetClockError(-setBack)
			finish(w, emptyOne)
		})
	})
	t.Run("by a process that comes second", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w, _ := begin(t)
			w.valkey.SetClockError(0)
			last, _ := w.work(w.locks[0], true)
			w.valkey.SetClockError(-setBack)
			w.startProcesses()
			w.restore(emptyOne)

			w.stores = []*valkeystore.Store{last.holder}
			w.reconnect()
			<-time.After(steadyTime) // virtual time
			w.reconnect()
			w.work(w.locks[0], true)
			assert.NotZero(t, w.clockAlerts.Load(), "alerts about the clock")
		})
	})
}
