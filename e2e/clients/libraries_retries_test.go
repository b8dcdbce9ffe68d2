package clients

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// lastWithoutRetries is the commit of v0.19.0, the last release that doesn't record retries.
const lastWithoutRetries = "121a2f65"

const retryingTasks = `
import os, celery, fencerider, kombu
queue = os.environ['WORKER_QUEUE']
app = celery.Celery('night', broker=os.environ['AMQP_URL'])
app.conf.update(task_queues=[kombu.Queue(queue, kombu.Exchange(''), queue, no_declare=True)], task_default_queue=queue)
app.conf.update(worker_enable_remote_control=False, worker_proc_alive_timeout=120)
fencerider.install(app, dead_letters=True)

class Down(ConnectionError):
    pass

def calls(self: celery.Task, key: str) -> None:
    raise Down(f'amqp://app:hunter2@mq/ is down in attempt {self.request.retries + 1}')

for name in 'fails', 'keyless':
    app.task(name=name, shared=False, bind=True, autoretry_for=(Down,), max_retries=3, default_retry_delay=0)(calls)

@app.task(name='recovers', bind=True)
def recovers(self: celery.Task, key: str) -> None:
    try:
        [0, 1][self.request.retries - 3]
    except IndexError:
        raise self.retry(countdown=0)

@app.task(name='polls', bind=True)
def polls(self: celery.Task, key: str) -> None:
    if not self.request.retries:
        raise self.retry(countdown=0)

@app.task(name='eager', bind=True)
def eager(self: celery.Task, key: str) -> None:
    polls.apply([key])
`

const lastError = "Down: amqp://***@mq/ is down in attempt 4"

// runRetryingTasks runs each of [retryingTasks] to its end.
func (x example) runRetryingTasks(python, pool string, s *harness.Sidecar) {
	dir := x.T.TempDir()
	harness.MustWrite(x.T, dir+"/night.py", retryingTasks)
	command := fmt.Sprint(python, " -m celery --workdir ", dir, " -A night worker -c 1 --without-mingle --without-gossip -P ", pool)
	beginWorker(x.World, s, queueWorker{command: strings.Fields(command), env: append(harness.LibraryPaths(x.T), s.WorkerEnv()...)})
	x.sendTasks("fails", "keyless", "recovers", "polls", "eager")
	leasetest.Eventually(x.T, "the metric counts each retry as acknowledged", func() bool {
		return s.Metric(`fencerider_job_runs_total{outcome="acknowledged"}`) == 12 && s.Metric(`fencerider_job_runs_total{outcome="rejected"}`) == 1
	})
}

// awaitRows waits until `fencerider failures` lists exactly the given rows, in any order.
func awaitRows(t *testing.T, s *harness.Sidecar, want ...string) {
	t.Helper()
	var got []string
	defer func() { assert.ElementsMatch(t, want, got) }()
	leasetest.Eventually(t, "the failure journal has its rows", func() bool {
		got = nil
		for _, r := range failedRows(t, s) {
			got = append(got, fmt.Sprintf("%s %s, %d: %s", r.Kind, r.Outcome, r.Times, r.Error))
		}
		return slices.Equal(slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(got)))
	})
}

func statusPage(t *testing.T, s *harness.Sidecar) string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.Admin+"/", nil)
	require.NoError(t, err)
	page, err := s.World.Send(r)
	require.NoError(t, err)
	return page.Body
}

var (
	finalRows = []string{"fails rejected, 1: " + lastError, "keyless raised, 1: " + lastError}
	retryRows = []string{
		"fails retried, 3: Down: amqp://***@mq/ is down in attempt 3",
		"keyless retried, 3: Down: amqp://***@mq/ is down in attempt 3",
		"recovers retried, 1: IndexError: list index out of range",
		"polls retried, 1: ",
	}
)

func TestCeleryRetriesAreRecordedWithTheirErrors(t *testing.T) {
	pythons := harness.Pythons(t)
	t.Parallel()
	for version, python := range pythons {
		for _, pool := range []string{"prefork", "threads"} {
			t.Run(version+"/"+pool, func(t *testing.T) {
				t.Parallel()
				x := example{World: harness.NewWorld(t), key: "key"}
				s := x.sidecar(x.rightPolicy(), "FENCERIDER_LOCAL_SCOPE=any")

				x.runRetryingTasks(python, pool, s)

				awaitRows(t, s, slices.Concat(finalRows, retryRows)...)
				_, out := s.RunCommand("why", "recovers")
				assert.Regexp(t, `retried .*\n +IndexError`, out)
				assert.Regexp(t, `>retried<.*IndexError`, statusPage(t, s))
			})
		}
	}
}

func TestTaskThatFailsAfterItsRetriesIsFoundByItsLastError(t *testing.T) {
	t.Parallel()
	x := example{World: harness.NewWorld(t), key: "key"}
	queues := harness.NewDeadLetters(t, x.World, nil)
	// A classic queue has no delivery limit that would prevent a scan.
	_, err := x.Channel.QueueDelete(queues.Dead, false, false, false)
	require.NoError(t, err)
	_, err = x.Channel.QueueDeclare(queues.Dead, true, false, false, false, nil)
	require.NoError(t, err)
	s := x.sidecar(x.rightPolicy(), "FENCERIDER_LOCAL_SCOPE=any")

	x.runRetryingTasks(harness.Python, "prefork", s)
	awaitRows(t, s, slices.Concat(finalRows, retryRows)...)
	queues.WaitForDepth(queues.Dead, 1)

	ctl := "deploy/services.sh ctl " + leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")
	list := queues.Command("list", "--error", "attempt 4", "--rabbitmqctl", ctl)
	list.Env = append(list.Env, "FENCERIDER_CONTROL_SOCKET="+s.Dir+"/s/control.sock")
	assert.Contains(t, harness.MustRun(t, list), lastError)
}

func TestSidecarThatKnowsNoRetriesSharesTheJournalAndTheLibrary(t *testing.T) {
	released := harness.Released(t, lastWithoutRetries)
	t.Parallel()
	x := example{World: harness.NewWorld(t), key: "key"}
	x.Policy = t.TempDir() + "/policy.yaml"
	harness.MustWrite(t, x.Policy, x.rightPolicy())
	settings := []string{"FENCERIDER_LOCAL_SCOPE=any", "FENCERIDER_TTL_DEFAULT=30s"}
	old := x.Start(released.Build, settings...)
	old.WaitReady()

	x.runRetryingTasks(harness.Python, "prefork", old)
	awaitRows(t, old, finalRows...)
	assert.NotContains(t, old.Logs(), "invalid message")

	// The second worker gets a queue of its own, so that it runs all of its tasks.
	x.Queue = harness.NewWorld(t).Queue
	current := x.sidecar(x.rightPolicy(), settings...)
	x.runRetryingTasks(harness.Python, "prefork", current)
	awaitRows(t, current, slices.Concat(finalRows, finalRows, retryRows)...)
	awaitRows(t, old, slices.Concat(finalRows, finalRows)...)
	assert.Contains(t, statusPage(t, old), lastError)
}
