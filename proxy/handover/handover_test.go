package handover

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

// fixture is a handover without listeners, which notes its steps.
type fixture struct {
	*Handover
	t *testing.T
	// failures is how often the old connections cannot be closed.
	failures atomic.Int64

	mu    sync.Mutex
	steps []string
}

func runWithFakeTime(t *testing.T, test func(f *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t}
		f.Handover = New(Options{Logger: zap.NewNop(), OnNewWorker: func() { f.recordStep("new") }, Disconnect: func(context.Context) error {
			f.recordStep("disconnect")
			if f.failures.Add(-1) >= 0 {
				return errors.New("a connection stays")
			}
			return nil
		}})
		test(f)
	})
}

func (f *fixture) recordStep(step string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.steps = append(f.steps, step)
}

// startHandover begins a handover in the background.
func (f *fixture) startHandover(cancelled <-chan struct{}) {
	f.RequireRestart()
	go func() {
		if !f.AdmitNewWorker(f.t.Context(), cancelled, func() { f.recordStep("admit") }) {
			f.recordStep("cancelled")
		}
	}()
	synctest.Wait()
}

// requireStepsAfter lets time pass, and checks the steps so far.
func (f *fixture) requireStepsAfter(d time.Duration, want string) {
	f.t.Helper()
	time.Sleep(d) // virtual time
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	require.Equal(f.t, want, strings.Join(f.steps, " "), "the steps of the handover")
}

func TestNewWorkerIsAdmittedAfterTheRequestsOfTheOldOne(t *testing.T) {
	runWithFakeTime(t, func(f *fixture) {
		conn, worker := net.Pipe()
		f.ConnState(conn, http.StateNew)
		f.startHandover(nil)
		f.requireStepsAfter(time.Hour, "")
		assert.True(f.t, f.Begin(), "the new worker waits for the lease")
		f.requireStepsAfter(time.Second, "disconnect")
		_, err := worker.Write([]byte("x"))
		require.Error(f.t, err, "the old worker's connection is closed")
		f.ConnState(conn, http.StateClosed)
		f.requireStepsAfter(time.Second, "disconnect new admit")
	})
}

func TestKubeletRestartsTheWorkerOnlyWhileTheLeaseIsHeld(t *testing.T) {
	runWithFakeTime(t, func(f *fixture) {
		early := time.Now()
		f.startHandover(nil)
		f.requireStepsAfter(time.Second, "")
		assert.True(f.t, f.HandleLivenessProbe(early), "a probe from before the lease")
		f.HandleStartupProbe(time.Now())
		assert.False(f.t, f.HandleLivenessProbe(time.Now()), "a probe under the lease")
		f.HandleStartupProbe(time.Now())
		f.requireStepsAfter(time.Second, "disconnect")
		f.HandleStartupProbe(time.Now())
		f.requireStepsAfter(0, "disconnect new admit")
		assert.True(f.t, f.HandleLivenessProbe(time.Now()), "a probe of the new container")
	})
}

func TestNobodyIsAdmittedWhileOldConnectionsStay(t *testing.T) {
	runWithFakeTime(t, func(f *fixture) {
		f.failures.Store(1)
		f.startHandover(nil)
		f.Begin()
		f.requireStepsAfter(0, "disconnect")
		f.requireStepsAfter(time.Second, "disconnect disconnect new admit")
	})
}

func TestHandoverEndsWithItsLease(t *testing.T) {
	runWithFakeTime(t, func(f *fixture) {
		lost := make(chan struct{})
		f.startHandover(lost)
		close(lost)
		f.requireStepsAfter(0, "cancelled")
		assert.True(f.t, f.NeedsRestart(), "the worker must still be restarted")
	})
}

// staleAttempt is a worker's one stale attempt, which is in the way while due is set.
type staleAttempt struct{ due, supervised atomic.Bool }

func (j *staleAttempt) MayHaveRunningJob() bool { return j.due.Load() }
func (*staleAttempt) RequestedRestartDue() bool { return false }
func (j *staleAttempt) RestartDue() bool        { return j.due.Load() }
func (j *staleAttempt) SetSupervised(is bool)   { j.supervised.Store(is) }
func (*staleAttempt) Ended() bool               { return false }

func TestQueueWorkerIsRestartedWhileStaleAttemptBlocksJobs(t *testing.T) {
	for _, endsByItself := range []bool{false, true} {
		runWithFakeTime(t, func(f *fixture) {
			job := &staleAttempt{}
			f.opts.OnNewWorker = func() { job.due.Store(false); f.recordStep("new") }
			q := NewQueueWorker(f.Handover, job, func() { f.recordStep("restart") })
			q.Join(job)
			go q.Run(f.t.Context())
			f.requireStepsAfter(time.Second, "")
			assert.True(f.t, job.supervised.Load(), "the jobs know of the supervisor")
			job.due.Store(true)
			f.requireStepsAfter(time.Second, "restart")
			if endsByItself {
				job.due.Store(false)
				f.requireStepsAfter(time.Second, "restart")
			} else {
				q.Leave(job)
				assert.True(f.t, q.Begin(f.t.Context()), "the next worker may start")
				f.requireStepsAfter(0, "restart disconnect new")
			}
			assert.False(f.t, f.NeedsRestart(), "a restart is still needed")
		})
	}
}
