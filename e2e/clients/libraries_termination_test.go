package clients

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// processOutcome is what becomes of a process that works for a task.
type processOutcome int

const (
	// endsFirst: it has ended when the key's next job begins.
	endsFirst processOutcome = iota
	// endsLate: it ends, but the next job may begin before that. This is a limit in the manual.
	endsLate
	// goesOn: it writes under the next job's lease, as it does without the library. This is a limit in the manual.
	goesOn
)

// termination is one way in which a Celery task ends, and what must follow.
type termination struct {
	name string
	// grace is in seconds. Without one, it outlasts the test.
	grace int
	// controlled is set if the worker takes Celery's remote commands.
	controlled bool
	// beforeTask, if set, runs when the worker has started and the task has not been sent yet.
	beforeTask func(e *terminatingTask)
	cause      func(e *terminatingTask)

	// exception is what the task's finally block sees. It is empty if that block need not begin.
	exception string
	// inFinally and inHandler happen while that step runs.
	inFinally, inHandler func(e *terminatingTask)
	// hangsIn names a step that never finishes.
	hangsIn string
	// checkKeepsProcess is set if no handler of worker_process_shutdown runs, since the process takes further tasks.
	keepsProcess bool
	// endsWorker is set if another worker must take the next job.
	endsWorker bool

	// The task waits for the tool, its finally block ends the remote work, and a handler ends the converter.
	tool, remote, converter processOutcome
}

// endings has the races between a loss and SIGTERM in both orders.
var endings = []termination{
	{name: "revocation", cause: (*terminatingTask).loseLease, exception: "LeaseLost"},
	{name: "broken connection, SIGTERM first", cause: (*terminatingTask).disconnectWhileUnresponsive, exception: "SystemExit", inFinally: (*terminatingTask).awaitLoss},
	{name: "broken connection, loss first", cause: (*terminatingTask).disconnectWhileCelerySleeps, exception: "LeaseLost", inFinally: (*terminatingTask).wakeCelery},
	{name: "loss, and SIGTERM in the handler", cause: (*terminatingTask).disconnectWhileCelerySleeps, exception: "LeaseLost", inHandler: (*terminatingTask).wakeCelery},
	{name: "SIGTERM, and a loss in the finally", cause: (*terminatingTask).terminate, exception: "SystemExit", inFinally: (*terminatingTask).loseLease},
	{name: "SIGTERM, and a loss in the handler", cause: (*terminatingTask).terminate, exception: "SystemExit", inHandler: (*terminatingTask).loseLease},
	{name: "SIGTERM twice", grace: 15, cause: (*terminatingTask).terminate, exception: "SystemExit", inFinally: (*terminatingTask).terminate},
	{name: "loss, and a soft time limit", controlled: true, cause: (*terminatingTask).loseLease, exception: "LeaseLost", inFinally: (*terminatingTask).reachSoftLimit},
	{name: "loss, and a finally that hangs", grace: 10, cause: (*terminatingTask).loseLease, exception: "LeaseLost", hangsIn: "finally", remote: goesOn, converter: goesOn},
	{name: "loss, and a handler that hangs", grace: 10, cause: (*terminatingTask).loseLease, exception: "LeaseLost", hangsIn: "handler", converter: goesOn},

	{name: "revoke with terminate", controlled: true, cause: (*terminatingTask).revokeTask, exception: "SystemExit", tool: endsLate, remote: endsLate, converter: endsLate},
	{name: "soft time limit", controlled: true, cause: (*terminatingTask).reachSoftLimit, exception: "SoftTimeLimitExceeded", keepsProcess: true, tool: goesOn, converter: goesOn},
	{name: "hard time limit", controlled: true, cause: (*terminatingTask).reachHardLimit, remote: goesOn, converter: goesOn},

	{name: "warm shutdown", cause: (*terminatingTask).shutDownWarm, exception: "NoneType", endsWorker: true},
	{name: "cold shutdown", grace: 15, cause: (*terminatingTask).shutDownCold, exception: "SystemExit", endsWorker: true},
	{name: "SIGTERM to the process group", cause: (*terminatingTask).terminateGroup, exception: "SystemExit", endsWorker: true},
}

// A task is stopped in one order: one exception, its finally blocks, the handlers of worker_process_shutdown, the kill of its tools, the report.
// With FORKED_BY_MULTIPROCESSING=1, the pool spawns its processes.
//
// The subtests "gaps" and "pairs" combine each ending with other work and other clean-ups; see [taskScenario].
func TestTaskTerminationModes(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		library.Command[slices.Index(library.Command, "celery_worker")] = "celery_endings"
		for _, mode := range endings {
			t.Run(mode.name, func(t *testing.T) {
				t.Parallel()
				mode.run(t, library)
			})
		}
		if isOldestOrNewest(t) {
			runTaskScenarios(t, "gaps", library, knownGaps)
			runTaskScenarios(t, "pairs", library, pairwiseTaskScenarios(t))
		}
	})
}

// run ends a task, and checks which of its processes can write while the key's next job runs.
func (mode termination) run(t *testing.T, library harness.Library, env ...string) {
	t.Helper()
	e := startTerminatingTask(t, library, mode, env...)

	mode.cause(e)
	e.followCleanup(mode)
	if mode.endsWorker {
		e.replaceWorker()
	}

	later, _ := e.job("a")
	later.Do("write a", "201")
	e.requireOutcome("the tool", e.tool, mode.tool)
	e.requireOutcome("the remote work", e.remote, mode.remote)
	e.requireOutcome("the converter", e.converter, mode.converter)
}

// Celery's main process kills the subprocesses of a task at its hard time limit. It spares the
// converter, which is older than the task.
func TestHardTimeLimitKillsOnlyTheSubprocessesOfItsTask(t *testing.T) {
	variants := map[string]struct {
		beforeTask func(e *terminatingTask)
		clockJump  int
		env        []string
		tool       processOutcome
	}{
		"after a reconnect":         {beforeTask: (*terminatingTask).runTaskAndReconnect},
		"after the clock jumps on":  {clockJump: 3600},
		"after the clock goes back": {clockJump: -3600},
		"but not with stop=False":   {env: []string{`WORKER_INSTALL={"stop": false}`}, tool: goesOn},
	}
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		library.Command[slices.Index(library.Command, "celery_worker")] = "celery_endings"
		for name, v := range variants {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				mode := termination{controlled: true, beforeTask: v.beforeTask, tool: v.tool, remote: goesOn, converter: goesOn}
				mode.cause = func(e *terminatingTask) {
					e.control("time_limit", controlArguments{Kind: "hard", ClockJump: v.clockJump})
				}

				mode.run(t, library, v.env...)
			})
		}
	})
}

// After a new connection, Celery gives tasks to a process that is still stopping. They wait until it notices that exit.
func TestCeleryDetectsStaleTaskProcessExitAfterReconnect(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		library.Command[slices.Index(library.Command, "celery_worker")] = "celery_endings"
		mode := termination{exception: "LeaseLost", inFinally: (*terminatingTask).wakeCelery}
		e := startTerminatingTask(t, library, mode, "WORKER_MISSES_EXITS=1")

		e.disconnectWhileCelerySleeps()
		e.followCleanup(mode)

		e.awaitCollectedProcess()
	})
}

// terminatingTask is a running task of celery_endings.py, with its three processes.
type terminatingTask struct {
	*fixture
	task, tool, remote, converter *harness.Attempt
	id                            string
	// isLost is set once the task's lease is lost.
	isLost bool
}

func startTerminatingTask(t *testing.T, library harness.Library, mode termination, env ...string) *terminatingTask {
	t.Helper()
	e, connects := startTask(t, library, mode, env...)

	start := func(name string) *harness.Attempt {
		e.task.Send(name)
		process := connects()
		process.Do("write a", "201")
		return process
	}
	e.converter = start("converter")
	e.remote = start("remote")
	e.tool = start("tool")
	return e
}

// startTask starts a task that has no work yet. connects waits for the next process that works for it.
func startTask(t *testing.T, library harness.Library, mode termination, env ...string) (e *terminatingTask, connects func() *harness.Attempt) {
	t.Helper()
	env = append([]string{fmt.Sprintf(`WORKER_INSTALL={"grace": %d}`, cmp.Or(mode.grace, 3600))}, env...)
	if mode.controlled {
		env = append(env, "WORKER_CONTROL=1")
	}
	e = &terminatingTask{fixture: newFixture(t, library, libraryScenario{flags: []string{"-c", "2", "-l", "info"}, env: env})}
	if mode.beforeTask != nil {
		mode.beforeTask(e)
	}

	task, connects := e.job("a")
	task.Send("id")
	e.task = task
	e.id = task.ReadLine()
	if mode.exception == "SystemExit" {
		task.Do("deaf", "ok") // the library's signal cannot overtake SIGTERM
	}
	return e, connects
}

// followCleanup leads the task through its finally block, and its process through the handler.
func (e *terminatingTask) followCleanup(mode termination) {
	e.T.Helper()
	if mode.exception == "" {
		return
	}
	require.Equal(e.T, "finally after "+mode.exception, e.task.ReadLine())
	// A finally that hangs beside a tool gets a second exception. The handler then has only a second.
	if mode.hangsIn != "finally" {
		e.finishStep("the finally block", mode.inFinally)
	}
	if mode.keepsProcess {
		return
	}

	require.Equal(e.T, "handler with lease None", e.task.ReadLine())
	if mode.hangsIn == "" {
		e.finishStep("the handler", mode.inHandler)
	}
	require.Empty(e.T, e.task.ReadLine(), "the process exits, and its handler runs only once")
}

// finishStep checks that nothing cuts a step short, and that no report overtakes it.
func (e *terminatingTask) finishStep(step string, meanwhile func(*terminatingTask)) {
	e.T.Helper()
	if meanwhile != nil {
		meanwhile(e)
	}
	e.task.Send("hear")
	require.Equal(e.T, "ok", e.task.ReadLine(), "%s goes on", step)
	if e.isLost {
		assert.Len(e.T, e.snapshot("lost_jobs"), 1, "the run is not reported during %s", step)
		assert.True(e.T, isRunning(e.tool.Pid), "the tool is not killed during %s", step)
	}
	e.task.Do("finish", "done")
}

// requireOutcome checks the fate of a process while the key's next job has its lease.
func (e *terminatingTask) requireOutcome(name string, process *harness.Attempt, want processOutcome) {
	e.T.Helper()
	switch want {
	case endsFirst:
		process.Send("write a")
		assert.Empty(e.T, process.ReadLine(), "%s has ended", name)
	case endsLate:
		assert.Empty(e.T, process.ReadLine(), "%s ends", name)
	case goesOn:
		process.Send("write a")
		assert.Equal(e.T, "201", process.ReadLine(), "%s goes on", name)
	}
}

func (e *terminatingTask) awaitCollectedProcess() {
	e.T.Helper()
	leasetest.Eventually(e.T, "Celery has collected the exit status", func() bool { return syscall.Kill(e.task.Pid, 0) != nil })
}

func (e *terminatingTask) loseLease() {
	e.revoke()
	e.awaitLoss()
}

// awaitLoss reads the log, since a task that stops quickly leaves the snapshot's stale attempts between two looks.
func (e *terminatingTask) awaitLoss() {
	leasetest.Eventually(e.T, "the sidecar knows of the loss", func() bool {
		return strings.Contains(e.sidecar.Logs(), "job lost its lease but may still be running in the worker")
	})
	e.isLost = true
}

// disconnectWhileUnresponsive lets Celery cancel the task, which does not hear the library's signal before its finally block.
func (e *terminatingTask) disconnectWhileUnresponsive() { e.toBroker.Cut() }

// disconnectWhileCelerySleeps keeps Celery's main process from cancelling the task, until wakeCelery.
func (e *terminatingTask) disconnectWhileCelerySleeps() {
	e.signal(e.worker.Process.Pid, syscall.SIGSTOP)
	e.toBroker.Cut()
	e.awaitLoss()
}

// wakeCelery returns when Celery has sent SIGTERM, which it does before it connects again.
func (e *terminatingTask) wakeCelery() {
	e.signal(e.worker.Process.Pid, syscall.SIGCONT)
	e.awaitWorkerOutput(1, "cannot be acknowledged after a connection loss")
	e.awaitWorkerOutput(2, "Connected to amqp")
}

// runTaskAndReconnect lets the library install its patches, and then breaks the idle worker's
// connection to the broker.
func (e *terminatingTask) runTaskAndReconnect() {
	earlier, _ := e.job("earlier")
	earlier.End()
	e.awaitWorkerOutput(1, "succeeded in")

	e.toBroker.Cut()
	e.awaitWorkerOutput(2, "Connected to amqp")
}

func (e *terminatingTask) terminate() { e.signal(e.task.Pid, syscall.SIGTERM) }

func (e *terminatingTask) terminateGroup() { e.signal(-e.worker.Process.Pid, syscall.SIGTERM) }

func (e *terminatingTask) shutDownCold() { e.signal(e.worker.Process.Pid, syscall.SIGQUIT) }

func (e *terminatingTask) shutDownWarm() {
	e.signal(e.worker.Process.Pid, syscall.SIGTERM)
	e.awaitWorkerOutput(1, "Warm shutdown")
	e.tool.Do("write a", "201")
	e.tool.Send("exit")
}

func (e *terminatingTask) revokeTask() {
	e.control("revoke", controlArguments{TaskID: e.id, Terminate: true})
}

func (e *terminatingTask) reachSoftLimit() {
	e.control("time_limit", controlArguments{Kind: "soft"})
	e.awaitWorkerOutput(1, "Soft time limit")
}

func (e *terminatingTask) reachHardLimit() {
	e.control("time_limit", controlArguments{Kind: "hard"})
}

func (e *terminatingTask) signal(pid int, signal syscall.Signal) {
	e.T.Helper()
	require.NoError(e.T, syscall.Kill(pid, signal))
}

type controlArguments struct {
	TaskID    string `json:"task_id,omitempty"`
	Terminate bool   `json:"terminate,omitempty"`
	Kind      string `json:"kind,omitempty"`
	// ClockJump is in seconds.
	ClockJump int `json:"clock_jump,omitempty"`
}

// control sends one of Celery's remote commands.
func (e *terminatingTask) control(method string, arguments controlArguments) {
	e.T.Helper()
	encoded, err := json.Marshal(arguments)
	require.NoError(e.T, err)
	require.NoError(e.T, e.Channel.Publish(e.Queue+".pidbox", "", false, false, amqp091.Publishing{
		ContentType:     "application/json",
		ContentEncoding: "utf-8",
		Body:            fmt.Appendf(nil, `{"method": %q, "arguments": %s}`, method, encoded),
	}))
}

func (e *terminatingTask) replaceWorker() {
	leasetest.Eventually(e.T, "the worker exits", func() bool { return !isRunning(e.worker.Process.Pid) })
	e.worker = e.startWorker()
}
