package clients

import (
	"cmp"
	"flag"
	"fmt"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

var scenesRelease = flag.String("scenes.release", "", "play the scenes of TestTaskTerminationModes with the library of this release")

// taskScenario combines a way of ending with what the application does. scenes.py plays it, with the default grace.
type taskScenario struct {
	ending string
	// work is one of kindsOfWork. finally and handler are of cleanUps.
	work, finally, handler string
}

var (
	// kindsOfWork has what writes for a task. The converter is older than the task, and each handler first kills it.
	kindsOfWork = []string{"tool", "tool-under-with", "tool-on-executor", "tools-in-a-row", "pool", "executor", "coroutine", "converter"}
	// cleanUps has what a finally block or a handler does: "waiting" waits for the work, "looping" runs the event loop,
	// "starting" starts a process that writes, and "filling-the-log" makes standard error a full pipe.
	cleanUps = []string{"none", "slow", "waiting", "looping", "exiting", "exiting-at-once", "raising", "starting", "filling-the-log"}
)

// knownGaps has a scene for each gap that a library has had. With -scenes.release=v0.14.0 up to v0.17.0, some of them fail.
var knownGaps = []taskScenario{
	{ending: "broken connection, loss first", work: "tool", finally: "none", handler: "slow"},
	{ending: "broken connection, loss first", work: "coroutine", finally: "none", handler: "looping"},
	{ending: "broken connection, SIGTERM first", work: "tool-under-with", finally: "none", handler: "none"},
	{ending: "revocation", work: "tool", finally: "none", handler: "exiting-at-once"},
	{ending: "revocation", work: "converter", finally: "none", handler: "none"},
	{ending: "revoke with terminate", work: "tool-on-executor", finally: "none", handler: "waiting"},
	{ending: "revoke with terminate", work: "tool-on-executor", finally: "none", handler: "slow"},
	{ending: "cold shutdown", work: "tools-in-a-row", finally: "none", handler: "none"},
	{ending: "revoke with terminate", work: "pool", finally: "none", handler: "waiting"},
	{ending: "revocation", work: "tool", finally: "filling-the-log", handler: "none"},
}

func (s taskScenario) String() string {
	return fmt.Sprintf("%s, %s, finally %s, handler %s", s.ending, s.work, s.finally, s.handler)
}

func (s taskScenario) termination() termination {
	all := scenarioTerminations()
	return all[slices.IndexFunc(all, func(mode termination) bool { return mode.name == s.ending })]
}

// scenarioTerminations has the endings that leave the clean-up to the scene.
func scenarioTerminations() []termination {
	all := slices.DeleteFunc(slices.Clone(endings), func(mode termination) bool { return mode.hangsIn != "" })
	// Celery notices the broken connection at once, so its SIGTERM can come before the loss.
	return append(all, termination{name: "restart of the sidecar", cause: (*terminatingTask).restartSidecar, exception: "SystemExit"})
}

func (e *terminatingTask) restartSidecar() {
	e.kill()
	e.restart()
}

// isOldestOrNewest reports whether a subtest of [withEachCelery] has one of those two versions.
func isOldestOrNewest(t *testing.T) bool {
	t.Helper()
	return slices.Contains([]string{"Debian", "celery-latest"}, path.Base(t.Name()))
}

func runTaskScenarios(t *testing.T, name string, library harness.Library, scenes []taskScenario) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		if *scenesRelease != "" {
			command := library.Command
			library = harness.InstallLibraryFrom(t, "Celery", harness.ReleasedSource(t, *scenesRelease))
			library.Command = command
		}
		for _, s := range scenes {
			t.Run(s.String(), func(t *testing.T) {
				t.Parallel()
				s.run(t, library)
			})
		}
	})
}

// run ends a task, and demands that its key goes on, that no work of the task writes under a later lease, and that the
// worker exits when it is told to.
func (s taskScenario) run(t *testing.T, library harness.Library) {
	t.Helper()
	mode := s.termination()
	mode.grace = 5
	e, connects := startTask(t, library, mode, "WORKER_SCENES=1")
	pause, duringPause := s.pause()
	e.task.Send(strings.Join([]string{"scene", s.work, s.finally, s.handler, pause}, " "))
	e.tool = connects()
	e.tool.Do("write a", "201")
	nextJob := e.worker.SendControlled(harness.LibraryJob{Target: "a"})

	mode.cause(e)
	if duringPause != nil && e.task.ReadLine() == pause {
		duringPause(e)
		e.task.Send("go")
	}
	if !mode.endsWorker {
		e.signal(e.worker.Process.Pid, syscall.SIGCONT) // the process may have exited before the pause, in which Celery wakes
	}
	if mode.endsWorker {
		e.replaceWorker()
	}

	next := nextJob()
	next.Do("write a", "201")
	if s.hasSubprocessInThread() && s.ending == "revoke with terminate" && !s.replacesSystemExit() {
		leasetest.Eventually(t, "the task's process exits", func() bool { return !isRunning(e.task.Pid) })
	}
	if !s.allowsStaleWriteBy(byLateWork) {
		assert.Empty(t, e.tool.ReadLine(), "the work ends")
	}
	e.tool.End()
	next.End()
	if !mode.endsWorker && !mode.keepsProcess && !s.replacesSystemExit() {
		e.awaitReplacedProcess()
	}
	if !s.keepsAKilledPool() {
		e.signal(e.worker.Process.Pid, syscall.SIGTERM)
		leasetest.Eventually(t, "the worker exits", func() bool { return !isRunning(e.worker.Process.Pid) })
	}

	assert.Empty(t, s.staleWrites(e), "writes behind the start of a later run, by their authors")
}

// awaitReplacedProcess waits until Celery has handled the exit of the task's process. Even without
// the library, Celery 5.2 never finishes a shutdown if SIGTERM arrives after it has collected a
// process's exit status but before it has stored that status.
func (e *terminatingTask) awaitReplacedProcess() {
	e.T.Helper()
	e.awaitCollectedProcess()
	// Celery can start another job only after it has returned to its event loop.
	other, _ := e.job("other")
	other.End()
}

// pause returns the step of a scene during which something happens, or "never".
func (s taskScenario) pause() (step string, meanwhile func(*terminatingTask)) {
	switch mode := s.termination(); {
	case mode.inFinally != nil:
		return "finally", mode.inFinally
	case mode.inHandler != nil && !s.replacesSystemExit():
		return "handler", mode.inHandler
	}
	return "never", nil
}

// staleWrites counts the documents of the first run's work that have a later lease, or lie behind a later run's
// document, or come from a tool that has outlived the task's process. It leaves out the named limits.
func (s taskScenario) staleWrites(e *terminatingTask) map[author]int {
	stale := map[author]int{}
	laterRunHasBegun := false
	for _, change := range e.Changes() {
		by := author(change.By)
		isOfLaterRun := change.By == fmt.Sprint(change.Token)
		laterRunHasBegun = cmp.Or(laterRunHasBegun, isOfLaterRun)
		isStale := !isOfLaterRun && (laterRunHasBegun || change.Token > e.task.Token)
		if (isStale || by == byOrphan) && !s.allowsStaleWriteBy(by) {
			stale[by]++
		}
	}
	require.True(e.T, laterRunHasBegun, "the key goes on")
	return stale
}
