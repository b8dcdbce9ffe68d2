package clients

import (
	"fmt"
	"os"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestThreadThatOutlivesItsTaskWritesUnlessLeaseIDIsRequired(t *testing.T) {
	t.Parallel()
	library := harness.InstallLibrary(t, "Celery")
	for line, isRefused := range map[string]bool{"unnamed: allow": false, "unnamed: deny": true} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			x := newFixture(t, library, libraryScenario{policy: harness.LibraryPolicy{Writes: line}, flags: []string{"-P", "threads"}})
			thread, again := x.job("a")
			thread.Do("leave", "ok")

			x.revoke()
			again().End()
			later, _ := x.job("a")
			x.requireWriteAccepted(later, "a")

			if isRefused {
				x.requireWriteRefused(thread, "a")
			} else {
				x.requireWriteAccepted(thread, "a")
			}
			x.checkStores()
		})
	}
}

func TestCeleryLeavesNoSubprocessOfTerminatedTask(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		// The task hears of no loss, so SIGTERM comes first, as it can when Celery cancels the task.
		env := []string{"WORKER_DEAF=1", `WORKER_INSTALL={"grace": 1}`}
		x := newFixture(t, library, libraryScenario{flags: []string{"-c", "1"}, env: env})
		run, _ := x.job("a")
		run.Send("shell")
		commandLine := "/proc/" + run.ReadLine() + "/cmdline"
		require.FileExists(t, commandLine)

		require.NoError(t, syscall.Kill(run.Pid, syscall.SIGTERM))

		leasetest.Eventually(t, "the child of the task's shell exits", func() bool {
			running, _ := os.ReadFile(commandLine)
			return len(running) == 0
		})
	})
}

func TestSubprocessOfTerminatedTaskCleansUpWhileLeaseIsValid(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		x := newFixture(t, library, libraryScenario{flags: []string{"-c", "1"}})
		run, _ := x.job("a")
		run.Do("tidy", "started")

		require.NoError(t, syscall.Kill(run.Pid, syscall.SIGTERM))

		assert.Equal(t, "cleaned", run.ReadLine())
	})
}

func TestSubprocessOfRevokedTaskGetsNoGraceBeyondLease(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		env := []string{"WORKER_REVOKES=" + leasetest.Service(t, "FENCERIDER_TEST_AMQP_URL")}
		x := newFixture(t, library, libraryScenario{flags: []string{"-c", "1"}, env: env})
		run, _ := x.job("a")

		run.Send("revoke")

		tool, err := strconv.Atoi(run.ReadLine())
		require.NoError(t, err)
		leasetest.Eventually(t, "the tool exits", func() bool { return !isRunning(tool) })
	})
}

// isRunning is false for a zombie, too.
func isRunning(pid int) bool {
	commandLine, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return len(commandLine) > 0
}

func TestCeleryReportsNoTaskWithItsOwnStrategyAsStopped(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		x := newFixture(t, library, libraryScenario{flags: []string{"-c", "2"}, env: []string{"WORKER_STRATEGY=1"}})
		x.job("a")

		// Celery receives the task again only after its first report.
		x.toBroker.Cut()
		x.awaitWorkerOutput(2, "] received")

		require.Len(t, x.snapshot("lost_jobs"), 1)
		assert.NotContains(t, x.sidecar.Logs(), "a worker confirmed that it has stopped")
		x.awaitWorkerOutput(1, "does not cover the task work, which has a custom Strategy: its writes may carry no lease ID")
	})
}
