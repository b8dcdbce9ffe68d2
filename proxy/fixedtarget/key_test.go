package fixedtarget

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/handover"
)

// fixture is the real scripts in virtual time.
type fixture struct {
	t     *testing.T
	store *valkeystore.Store
	clock leasetest.Clock
}

func runWithFakeTime(t *testing.T, test func(w *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t}
		var err error
		w.store, err = valkeystore.Open(valkeystore.Options{
			URL: "valkey://valkey.invalid:1", Dial: leasetest.NewValkey(t).Link(t).Dial, Clock: &w.clock, TrustHistory: true,
		})
		require.NoError(t, err, "open the store")
		t.Cleanup(w.store.Close)
		_, err = w.store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
		require.NoError(t, err, "create the namespace")
		test(w)
	})
}

// sidecar is a target with its leases. It is their listener.
type sidecar struct {
	*Key
	w      *fixture
	result chan error
	crash  func()
}

// start runs a sidecar whose worker connects at one listener.
func (w *fixture) start(l Lease, listener string, file *state.File) *sidecar {
	log := zap.NewNop()
	events := audit.New(audit.Options{Logger: log})
	owner := leaseclient.Owner{PrincipalID: "p", ClientID: "c", CredentialID: "k", InstanceID: leaseclient.NewID("instance")}
	m := leases.NewManager(leases.Options{
		Store: w.store, Watcher: w.store, Settler: &fencetest.Gate{}, State: file, Audit: audit.LeaseRecorder{Log: events, Owner: owner},
		Clock: &w.clock, Logger: log, Owner: owner, Deadline: time.Second, SettleTimeout: time.Second, DrainTimeout: time.Second, MaxLeases: 10,
	})
	l.Request = leaseclient.AcquireRequest{Identity: fencetest.Ref("a", 0).Identity, Owner: owner, ExecutionID: "e", JobID: "j", TraceID: "t"}
	h := handover.New(handover.Options{Logger: log, OnNewWorker: func() {}, Disconnect: func(context.Context) error { return nil }})
	s := &sidecar{w: w, result: make(chan error, 1), Key: New(Options{
		Lease: l, Leases: m, Store: w.store, Handover: h, State: file, Passive: m.Passive, OnRestart: func() {}, Deadline: time.Second, Logger: log,
	})}
	s.worker.listeners = []string{listener}
	s.Connected()
	ctx, cancel := context.WithCancel(w.t.Context())
	m.Start(ctx, leaseListener{s})
	go func() { s.result <- s.Run(ctx) }()
	s.crash = func() { cancel(); m.Close(); m.Wait() }
	w.t.Cleanup(func() { s.crash(); _ = events.Close() })
	time.Sleep(time.Second) // virtual time: the first attempt is made
	return s
}

// leaseListener tells a target and its handover of the lease, as the proxy does.
type leaseListener struct{ s *sidecar }

func (l leaseListener) Admitted(leaseclient.Lease, string) {
	l.s.Admitted()
	l.s.opts.Handover.Admitted()
}
func (l leaseListener) Lost(leaseclient.Lease, leaseclient.Loss)          { l.s.opts.Handover.Lost() }
func (leaseListener) Acquired(leaseclient.Lease)                          {}
func (leaseListener) Expiring(leaseclient.Lease, time.Duration)           {}
func (leaseListener) Renewed(bool)                                        {}
func (leaseListener) AttemptStale(leaseclient.Lease)                      {}
func (leaseListener) JobLeft(leaseclient.Ref) (left, whole time.Duration) { return 0, 0 }
func (leaseListener) Overrun(leaseclient.Ref) string                      { return "" }

// requireStateAfter lets time pass, and checks what the target says of itself.
func (s *sidecar) requireStateAfter(d time.Duration, want string) {
	s.w.t.Helper()
	time.Sleep(d) // virtual time
	synctest.Wait()
	got, _ := s.State()
	require.Equal(s.w.t, want, got, "the state of the target")
}

func (s *sidecar) revoke() {
	s.w.t.Helper()
	v, _ := s.opts.Leases.ViewOf(s.Identity())
	l := v.Lease()
	_, err := s.w.store.Invalidate(s.w.t.Context(), leaseclient.InvalidateRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Second)},
		To:   leaseclient.StateRevoked, Identity: l.Identity, LeaseID: l.LeaseID, Token: l.Token,
		Admin:  leaseclient.Owner{PrincipalID: "operator", ClientID: "cli", CredentialID: "key", InstanceID: "shell"},
		Reason: "test", Incident: "incident", CorrelationID: "corr", DecisionID: "decision",
	})
	require.NoError(s.w.t, err, "revoke the lease")
}

const mustRestart = "lost; the worker must be restarted"

func TestLostLeaseWaitsForANewWorker(t *testing.T) {
	runWithFakeTime(t, func(w *fixture) {
		s := w.start(Lease{}, "here", nil)
		s.requireStateAfter(0, "held")
		s.revoke()
		s.requireStateAfter(time.Minute, mustRestart)
		s.opts.Handover.Begin()
		s.requireStateAfter(time.Second, "held")
	})
}

func TestRevokedLeaseIsAcquiredAgainAfterThePause(t *testing.T) {
	runWithFakeTime(t, func(w *fixture) {
		s := w.start(Lease{OnLoss: OnLossReacquire, ReacquireDelay: time.Minute}, "here", nil)
		s.revoke()
		s.requireStateAfter(time.Minute-time.Second, "not held")
		s.requireStateAfter(2*time.Second, "held")
	})
}

func TestOnLossExitStopsSidecar(t *testing.T) {
	runWithFakeTime(t, func(w *fixture) {
		s := w.start(Lease{OnLoss: OnLossExit}, "here", nil)
		s.revoke()
		assert.ErrorIs(w.t, <-s.result, ErrLost)
	})
}

func TestWaitForAnotherHolderTimesOut(t *testing.T) {
	runWithFakeTime(t, func(w *fixture) {
		w.start(Lease{}, "there", nil)
		start := time.Now()
		require.ErrorIs(w.t, <-w.start(Lease{FailOnConflict: true}, "here", nil).result, ErrNotAcquired)
		assert.LessOrEqual(w.t, time.Since(start), time.Second, "the wait with AtOnce")
		require.ErrorIs(w.t, <-w.start(Lease{AcquireTimeout: 20 * time.Second}, "here", nil).result, ErrNotAcquired)
		assert.InDelta(w.t, 20*time.Second, time.Since(start), float64(standbyTakeoverDelay), "the wait")
	})
}

func TestNextSidecarDetectsPreviousWorker(t *testing.T) {
	for _, withFile := range []bool{false, true} {
		for listener, want := range map[string]string{"here": mustRestart, "there": "held"} {
			runWithFakeTime(t, func(w *fixture) {
				path := filepath.Join(w.t.TempDir(), "state.json")
				var file *state.File
				reopen := func() {
					if file != nil {
						require.NoError(w.t, file.Close())
					}
					if withFile {
						var err error
						file, err = state.Open(path, "n")
						require.NoError(w.t, err, "open the state file")
					}
				}
				reopen()
				w.start(Lease{}, "here", file).crash()
				time.Sleep(time.Minute) // virtual time: the lease expires
				reopen()
				next := w.start(Lease{}, listener, file)
				next.requireStateAfter(time.Second, want)
				next.crash()
			})
		}
	}
}
