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

var scenesRelease = flag.String("scenes.release", "", "play the scenes of TestWaysATaskEnds with the library of this release")

// scene combines a way of ending with what the application does. scenes.py plays it, with the default grace.
type scene struct {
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
var knownGaps = []scene{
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

func (s scene) String() string {
	return fmt.Sprintf("%s, %s, finally %s, handler %s", s.ending, s.work, s.finally, s.handler)
}

func (s scene) way() ending {
	all := sceneEndings()
	return all[slices.IndexFunc(all, func(way ending) bool { return way.name == s.ending })]
}

// sceneEndings has the endings that leave the clean-up to the scene.
func sceneEndings() []ending {
	all := slices.DeleteFunc(slices.Clone(endings), func(way ending) bool { return way.hangsIn != "" })
	// Celery notices the broken connection at once, so its SIGTERM can come before the loss.
	return append(all, ending{name: "restart of the sidecar", cause: (*endingTask).restartSidecar, exception: "SystemExit"})
}

func (e *endingTask) restartSidecar() {
	e.kill()
	e.startAgain()
}

// isOldestOrNewest reports whether a subtest of [withEachCelery] has one of those two versions.
func isOldestOrNewest(t *testing.T) bool {
	t.Helper()
	return slices.Contains([]string{"Debian", "celery-latest"}, path.Base(t.Name()))
}

func playScenes(t *testing.T, name string, library harness.Library, scenes []scene) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		if *scenesRelease != "" {
			command := library.Command
			library = harness.InstallLibraryOf(t, "Celery", harness.ReleasedSource(t, *scenesRelease))
			library.Command = command
		}
		for _, s := range scenes {
			t.Run(s.String(), func(t *testing.T) {
				t.Parallel()
				s.play(t, library)
			})
		}
	})
}

// play ends a task, and demands that its key goes on, that no work of the task writes under a later lease, and that the
// worker exits when it is told to.
func (s scene) play(t *testing.T, library harness.Library) {
	t.Helper()
	way := s.way()
	way.grace = 5
	e, connects := startTask(t, library, way, "WORKER_SCENES=1")
	pause, duringPause := s.pause()
	e.task.Tell(strings.Join([]string{"scene", s.work, s.finally, s.handler, pause}, " "))
	e.tool = connects()
	e.tool.Do("write a", "201")
	nextJob := e.worker.Direct(harness.LibraryJob{Target: "a"})

	way.cause(e)
	if duringPause != nil && e.task.Hear() == pause {
		duringPause(e)
		e.task.Tell("go")
	}
	if !way.endsWorker {
		e.signal(e.worker.Process.Pid, syscall.SIGCONT) // the process may have exited before the pause, in which Celery wakes
	}
	if way.endsWorker {
		e.replaceWorker()
	}

	next := nextJob()
	next.Do("write a", "201")
	if s.hasToolInThread() && s.ending == "revoke with terminate" && !s.replacesSystemExit() {
		leasetest.Eventually(t, "the task's process exits", func() bool { return !isRunning(e.task.Pid) })
	}
	if !s.excuses(byLateWork) {
		assert.Empty(t, e.tool.Hear(), "the work ends")
	}
	e.tool.End()
	next.End()
	if !s.keepsAKilledPool() {
		e.signal(e.worker.Process.Pid, syscall.SIGTERM)
		leasetest.Eventually(t, "the worker exits", func() bool { return !isRunning(e.worker.Process.Pid) })
	}

	assert.Empty(t, s.staleWrites(e), "writes behind the start of a later run, by their authors")
}

// pause returns the step of a scene during which something happens, or "never".
func (s scene) pause() (step string, meanwhile func(*endingTask)) {
	switch way := s.way(); {
	case way.inFinally != nil:
		return "finally", way.inFinally
	case way.inHandler != nil && !s.replacesSystemExit():
		return "handler", way.inHandler
	}
	return "never", nil
}

// staleWrites counts the documents of the first run's work that have a later lease, or lie behind a later run's
// document, or come from a tool that has outlived the task's process. It leaves out the named limits.
func (s scene) staleWrites(e *endingTask) map[author]int {
	stale := map[author]int{}
	laterRunHasBegun := false
	for _, change := range e.Changes() {
		by := author(change.By)
		isOfLaterRun := change.By == fmt.Sprint(change.Token)
		laterRunHasBegun = cmp.Or(laterRunHasBegun, isOfLaterRun)
		isStale := !isOfLaterRun && (laterRunHasBegun || change.Token > e.task.Token)
		if (isStale || by == byOrphan) && !s.excuses(by) {
			stale[by]++
		}
	}
	require.True(e.T, laterRunHasBegun, "the key goes on")
	return stale
}
