//go:build linux && !portable

package child

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
)

// jobFinished is the exit status of the worker of startPool after its job has finished.
const jobFinished = 7

// startPool starts a worker whose job runs in a second process, and finishes when the first process tells it to.
func startPool(t *testing.T, signals <-chan os.Signal, held api.Lease) (*process, Options) {
	t.Helper()
	const pool = `exec 3<>"$1/finish"; trap 'echo >&3; wait $!; exit $?' TERM; (echo >"$1/up"; read -r line <&3; exit 7) & wait`
	dir := t.TempDir()
	for _, name := range []string{"up", "finish"} {
		require.NoError(t, syscall.Mkfifo(filepath.Join(dir, name), 0o600))
	}
	o := Options{Args: []string{"sh", "-c", pool, "sh", dir}, Grace: time.Minute, Signals: signals, Logger: zap.NewNop()}
	p, err := start(o, held)
	require.NoError(t, err)
	t.Cleanup(p.reclaimTerminal)
	_, err = os.ReadFile(filepath.Join(dir, "up"))
	require.NoError(t, err)
	return p, o
}

func TestSignalLetsTheWorkerFinish(t *testing.T) {
	signals, held := make(chan os.Signal, 1), api.Lease{LeaseID: "l", Token: 1}
	p, o := startPool(t, signals, held)

	signals <- syscall.SIGTERM
	status, err := p.watch(t.Context(), o, &stream{}, held)

	require.NoError(t, err)
	assert.Equal(t, jobFinished, status)
}

func TestRestartForStaleAttemptLetsOtherJobsFinish(t *testing.T) {
	p, o := startPool(t, nil, api.Lease{})
	events := make(chan control.Event, 1)

	events <- control.Event{Event: control.EventRestart}
	status, err := p.watch(t.Context(), o, &stream{events: events}, api.Lease{})

	require.ErrorIs(t, err, errRestart)
	assert.Equal(t, jobFinished, status)
}

func TestWorkerSurvivesAPause(t *testing.T) {
	signals, held := make(chan os.Signal, 1), api.Lease{LeaseID: "l", Token: 1}
	p, o := startPool(t, signals, held)

	p.signal(syscall.SIGSTOP)
	select {
	case <-p.stopped:
	case status := <-p.exited:
		t.Fatalf("the pause counts as an exit with %d", status)
	}
	p.signal(syscall.SIGCONT)

	signals <- syscall.SIGTERM
	status, err := p.watch(t.Context(), o, &stream{}, held)
	require.NoError(t, err)
	assert.Equal(t, jobFinished, status)
}
