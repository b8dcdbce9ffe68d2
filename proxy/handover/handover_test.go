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

	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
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

func virtual(t *testing.T, test func(f *fixture)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		f := &fixture{t: t}
		f.Handover = New(Options{Logger: zap.NewNop(), OnNewWorker: func() { f.note("new") }, Disconnect: func(context.Context) error {
			f.note("disconnect")
			if f.failures.Add(-1) >= 0 {
				return errors.New("a connection stays")
			}
			return nil
		}})
		test(f)
	})
}

func (f *fixture) note(step string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.steps = append(f.steps, step)
}

// hand begins a handover in the background.
func (f *fixture) hand(cancelled <-chan struct{}) {
	f.Need()
	go func() {
		if !f.Hand(f.t.Context(), cancelled, func() { f.note("admit") }) {
			f.note("cancelled")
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
	virtual(t, func(f *fixture) {
		conn, worker := net.Pipe()
		f.ConnState(conn, http.StateNew)
		f.hand(nil)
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
	virtual(t, func(f *fixture) {
		early := time.Now()
		f.hand(nil)
		f.requireStepsAfter(time.Second, "")
		assert.True(f.t, f.Alive(early), "a probe from before the lease")
		f.Started(time.Now())
		assert.False(f.t, f.Alive(time.Now()), "a probe under the lease")
		f.Started(time.Now())
		f.requireStepsAfter(time.Second, "disconnect")
		f.Started(time.Now())
		f.requireStepsAfter(0, "disconnect new admit")
		assert.True(f.t, f.Alive(time.Now()), "a probe of the new container")
	})
}

func TestNobodyIsAdmittedWhileOldConnectionsStay(t *testing.T) {
	virtual(t, func(f *fixture) {
		f.failures.Store(1)
		f.hand(nil)
		f.Begin()
		f.requireStepsAfter(0, "disconnect")
		f.requireStepsAfter(time.Second, "disconnect disconnect new admit")
	})
}

func TestHandoverEndsWithItsLease(t *testing.T) {
	virtual(t, func(f *fixture) {
		lost := make(chan struct{})
		f.hand(lost)
		close(lost)
		f.requireStepsAfter(0, "cancelled")
		assert.True(f.t, f.Needed(), "the worker must still be restarted")
	})
}

// lostJob is a worker's one lost job, which is in the way while due is set.
type lostJob struct{ due, supervised atomic.Bool }

func (j *lostJob) MayRun() bool            { return j.due.Load() }
func (*lostJob) RequestedRestartDue() bool { return false }
func (j *lostJob) RestartDue() bool        { return j.due.Load() }
func (j *lostJob) SetSupervised(is bool)   { j.supervised.Store(is) }
func (*lostJob) Ended() bool               { return false }

func TestQueueWorkerIsRestartedWhileItsLostJobIsInTheWay(t *testing.T) {
	for _, endsByItself := range []bool{false, true} {
		virtual(t, func(f *fixture) {
			job := &lostJob{}
			f.opts.OnNewWorker = func() { job.due.Store(false); f.note("new") }
			q := NewQueueWorker(f.Handover, job, func() { f.note("restart") })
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
			assert.False(f.t, f.Needed(), "a restart is still needed")
		})
	}
}
