package clients

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const failingTasks = `
import os, time, celery, fencerider
from celery.worker.request import Request
queue = os.environ['WORKER_QUEUE']
app = celery.Celery('failing', broker=os.environ['AMQP_URL'])
app.conf.update(task_default_queue=queue, control_exchange=queue + '.celery', worker_proc_alive_timeout=120)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_prefetch_multiplier=1)
app.conf.worker_cancel_long_running_tasks_on_connection_loss = True

class Reporting(Request):
    def on_failure(self, *args, **options) -> None:
        print('the own class reports')
        super().on_failure(*args, **options)

class Dropping(Request):
    def on_failure(self, *args, **options) -> None:
        self.acknowledge()
        super().on_failure(*args, **options)

def fail(key: str) -> None:
    raise ValueError(key)

for name, options in dict(plain={}, early={'acks_late': False}, reporting={'Request': Reporting}, dropping={'Request': Dropping}).items():
    app.task(name=name, shared=False, **options)(fail)

@app.task(name='revoked', bind=True)
def revoked(self: celery.Task, key: str) -> None:
    if key == 'terminated':
        app.control.revoke(self.request.id, terminate=True)
        while True:  # Python misses a signal that arrives just before a call blocks
            time.sleep(0.1)
    app.control.revoke(self.request.id, reply=True, timeout=60, limit=1)
    raise ValueError(key)

@app.task(name='cancelled', bind=True)
def cancelled(self: celery.Task, key: str) -> None:
    if not self.request.delivery_info['redelivered']:
        print('the task waits')
        time.sleep(600)
    print('the task runs again')

@app.task(name='last')
def last(key: str) -> None:
    raise celery.exceptions.Reject(requeue=False)
`

// pastedClass is the recipe of v0.13.0.
const pastedClass = `
from celery.exceptions import TaskPredicate, Terminated, WorkerLostError
class KeepFailed(Request):
    def on_failure(self, exc_info, *args, **kwargs) -> None:
        failed = not issubclass(exc_info.type, (TaskPredicate, Terminated, WorkerLostError))
        rounds = sum(d['count'] for d in self.request_dict.get('x-death') or [] if d['reason'] == 'rejected')
        if failed and rounds < 5:
            self.reject(requeue=False)
        super().on_failure(exc_info, *args, **kwargs)
celery.Task.Request = KeepFailed
`

func TestCeleryRejectsOnlyTasksThatFail(t *testing.T) {
	const without, with = "fencerider.install(app)\n", "fencerider.install(app, dead_letters=True)\n"
	failures := []string{"plain", "early", "reporting", "dropping"}
	pythons := harness.Pythons(t)
	t.Parallel()
	for version, python := range pythons {
		for name, c := range map[string]struct {
			lines       string
			tasks, dead []string
		}{
			"no argument":  {without, failures, nil},
			"argument":     {with, failures, []string{"plain", "reporting"}},
			"pasted class": {without + pastedClass, failures, []string{"plain"}},
			"both":         {with + pastedClass, failures, []string{"plain", "reporting"}},
			"stopped":      {with, []string{"cancelled", "revoked", "terminated", "reporting"}, []string{"reporting"}},
		} {
			t.Run(version+"/"+name, func(t *testing.T) {
				t.Parallel()

				assert.Equal(t, c.dead, deadLettersOf(t, python, failingTasks+c.lines, c.tasks))
			})
		}
	}
}

// deadLettersOf runs tasks one after the other, and returns those that have become dead letters.
func deadLettersOf(t *testing.T, python, application string, tasks []string) (messages []string) {
	t.Helper()
	x, dir := example{World: harness.NewWorld(t), key: "key"}, t.TempDir()
	dead, s := configureDeadLetterQueue(x.World), x.sidecar(x.rightPolicy())
	link := leasetest.NewLink(t, s.AMQP)
	harness.MustWrite(t, dir+"/failing.py", application)
	command := fmt.Sprint(python, " -m celery --workdir ", dir, " -A failing worker -c 1 --without-mingle --without-gossip --without-heartbeat")
	worker := queueWorker{command: strings.Fields(command), env: append(harness.LibraryPaths(t), s.WorkerEnv()...)}
	_, out := beginWorker(x.World, &harness.Sidecar{Couch: s.Couch, AMQP: link.Addr()}, worker)

	for _, task := range tasks {
		x.task = strings.Replace(task, "terminated", "revoked", 1)
		x.send(task)
		if task == "cancelled" {
			s.WaitForOutput(out, "the task waits")
			link.Cut()
			s.WaitForOutput(out, "the task runs again")
		}
	}
	s.WaitForOutput(out, "the own class reports")
	assert.NotContains(t, out.String(), "Signal handler", "a handler of one of Celery's signals raised an exception")
	x.task = "last"
	x.send("last")

	arriving, err := x.Channel.Consume(dead, "", true, false, false, false, nil)
	require.NoError(t, err)
	for {
		task := fmt.Sprint(harness.Receive(t, "a dead letter", arriving).Headers["task"])
		if task == "last" {
			return messages
		}
		messages = append(messages, task)
	}
}
