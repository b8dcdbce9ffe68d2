package clients

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestLibraryForPythonWithoutServers(t *testing.T) {
	versions := harness.Pythons(t)
	t.Parallel()
	files, err := filepath.Glob("leaseclient/python/tests/*_test.py")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for name, python := range versions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leasetest.RequireTool(t, python, "-c", "import celery, django, pip")
			for _, file := range files {
				cmd := exec.Command(python, file)
				cmd.Env = append(cmd.Environ(), harness.LibraryPaths(t)...)
				harness.MustRun(t, cmd)
			}
		})
	}
}

func TestPausingPythonWorkerInterruptsNoJob(t *testing.T) {
	t.Parallel()
	x := newFixture(t, harness.InstallLibrary(t, "pika"), libraryScenario{settings: []string{"FENCERIDER_TTL_DEFAULT=8s"}})
	run, _ := x.job("a")
	events, _ := x.sidecar.DialEvents()

	// Four heartbeats take longer than the 14 s of silence that end this lease.
	require.NoError(t, syscall.Kill(run.Pid, syscall.SIGSTOP))
	for range 4 {
		harness.WaitForEvent(t, events, "heartbeat")
	}
	require.NoError(t, syscall.Kill(run.Pid, syscall.SIGCONT))

	x.requireWriteAccepted(run, "a")
	run.Do("check", "ok")
	x.checkStores()
}

// The retry finds its work done, so the stale attempt's subtask is the only one.
func TestCeleryKeepsSubtaskSentBeforeLeaseLossNotification(t *testing.T) {
	t.Parallel()
	x := newFixture(t, harness.InstallLibrary(t, "Celery"), libraryScenario{
		policy: harness.LibraryPolicy{Queue: "lost_job: names_lease", Writes: "unidentified: pass"}, env: []string{"FENCERIDER_EVENTS_SOCKET="},
	})
	stale, next := x.job("a")
	x.revoke()
	next().End()

	stale.Do("subtask", "ok")

	subtasks := x.DrainQueue()
	require.Len(t, subtasks, 1)
	assert.Contains(t, string(subtasks[0].Body), fmt.Sprintf("[[%d]", stale.Token))
}

func TestCeleryReportsStaleTasksThatAreNotRunning(t *testing.T) {
	withEachCelery(t, checkReportsStaleTasks)
}

func checkReportsStaleTasks(t *testing.T, library harness.Library) {
	oneProcess := []string{"-c", "1", "-l", "info"}

	t.Run("dropped beside a running one", func(t *testing.T) {
		t.Parallel()
		x := newFixture(t, library, libraryScenario{flags: oneProcess, env: []string{`WORKER_INSTALL={"stop": false}`}})
		running, again := x.job("a")
		lease := x.snapshot("leases")[0].(map[string]any)["lease_id"]
		dropped := x.worker.SendControlled(harness.LibraryJob{Target: "b"})
		x.awaitWorkerOutput(2, "] received")

		running.RequireInterruptedBy(x.toBroker.Cut)

		// Celery receives the two tasks again only after its first report.
		x.awaitWorkerOutput(4, "] received")
		leasetest.Eventually(t, "the dropped task is reported", func() bool { return len(x.snapshot("lost_jobs")) < 2 })
		assert.Equal(t, []any{lease}, x.snapshot("lost_jobs"))

		// Celery has sent one of the two to the busy process, which reports it later.
		x.toBroker.Cut()
		x.awaitWorkerOutput(6, "] received")
		assert.Contains(t, x.snapshot("lost_jobs"), lease)
		running.End()
		inAnyOrder := harness.NewGroup(t)
		inAnyOrder.Go(func() { again().End() })
		inAnyOrder.Go(func() { dropped().End() })
		inAnyOrder.Wait()
		for _, key := range []string{"a", "b"} {
			later, _ := x.job(key)
			x.requireWriteAccepted(later, key)
			later.End()
		}
		x.checkStores()
	})

	t.Run("ended before it hears of its loss", func(t *testing.T) {
		t.Parallel()
		x := newFixture(t, library, libraryScenario{flags: oneProcess, env: []string{"WORKER_DEAF=1"}})
		stale, again := x.job("a")

		x.toBroker.Cut()
		x.awaitWorkerOutput(2, "] received")
		assert.Len(t, x.snapshot("lost_jobs"), 1)
		stale.End()

		leasetest.Eventually(t, "the task is reported", func() bool { return len(x.snapshot("lost_jobs")) == 0 })
		again().End()
		later, _ := x.job("a")
		x.requireWriteAccepted(later, "a")
		x.checkStores()
	})

	t.Run("stopped while the sidecar is down", func(t *testing.T) {
		t.Parallel()
		x := newFixture(t, library, libraryScenario{flags: oneProcess})
		stale, again := x.job("a")

		stale.RequireInterruptedBy(x.kill)
		stale.End()
		x.awaitWorkerOutput(1, "so its process exits")
		x.restart()

		again().End()
		later, _ := x.job("a")
		x.requireWriteAccepted(later, "a")
		x.checkStores()
	})
}

func TestCelerySetupCallWorksOrWarnsInAnyPosition(t *testing.T) {
	withEachCelery(t, checkWorksOrWarns)
}

func checkWorksOrWarns(t *testing.T, library harness.Library) {
	leasetest.RequireTool(t, library.Command[0], "-c", "import gevent")
	library.Command[slices.Index(library.Command, "celery_worker")] = "celery_ways"
	stops := func(x *fixture) { checkReplacesProcess(x, (*harness.Attempt).End) }
	for name, c := range map[string]struct {
		way, spawns, warning string
		play                 func(x *fixture)
	}{
		"behind gevent's patch":      {way: "gevent", play: checkKeepsProcess},
		"at the start of the worker": {way: "worker_init", play: stops},
		"at the start of a process":  {way: "worker_process_init", play: stops, warning: "not called in the main process"},
		"with a registered proxy":    {way: "register_task", play: stops},
		"after the start":            {way: "worker_ready", warning: "after the pool has started"},
		"in spawned processes":       {way: "import", spawns: "1", play: stops},
		"before processes spawn":     {way: "worker_init", spawns: "1", warning: "no effect in a spawned process"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newFixture(t, library, libraryScenario{
				flags: []string{"-c", "1"}, env: []string{"WORKER_PLAIN=1", "WORKER_WAY=" + c.way, "FORKED_BY_MULTIPROCESSING=" + c.spawns},
			})
			if c.play != nil {
				c.play(x)
				x.checkStores()
			}
			if c.warning == "" {
				assert.NotContains(t, x.worker.String(), "fencerider.install")
			} else {
				x.awaitWorkerOutput(1, c.warning)
			}
		})
	}
}

// snapshot returns a list of the sidecar's current snapshot.
func (x *fixture) snapshot(field string) []any {
	x.T.Helper()
	events, conn := x.sidecar.DialEvents()
	defer conn.Close()
	list, _ := harness.WaitForEvent(x.T, events, "snapshot")[field].([]any)
	return list
}

// awaitWorkerOutput waits until the worker has logged a text at least that often.
func (x *fixture) awaitWorkerOutput(times int, text string) {
	x.T.Helper()
	leasetest.Eventually(x.T, "the worker says "+text, func() bool { return strings.Count(x.worker.String(), text) >= times })
}
