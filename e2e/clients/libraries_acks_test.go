package clients

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// tasksWithDefaults is an application that doesn't set task_acks_late. The key says what its task
// does, and the task's last step stores a document.
const tasksWithDefaults = `
import base64, json, os, urllib.parse, urllib.request, celery, fencerider, kombu
from celery.exceptions import Reject
queue, couch = os.environ['WORKER_QUEUE'], urllib.parse.urlsplit(os.environ['COUCHDB_URL'])
app = celery.Celery('defaults', broker=os.environ['AMQP_URL'])
app.conf.update(task_queues=[kombu.Queue(queue, kombu.Exchange(''), queue, no_declare=True)], task_default_queue=queue)
app.conf.update(worker_enable_remote_control=False, worker_proc_alive_timeout=120)
if os.environ['WORKER_STOPS']:
    app.conf.task_reject_on_worker_lost = True
fencerider.install(app, dead_letters=True)

@app.task(name='work', bind=True)
def work(self, key):
    if key in ('', 'rejects'):
        raise Reject(f'key "{key}"', requeue=False)
    if key == 'fails':
        raise ValueError(key)
    if key == 'retries' and not self.request.retries:
        raise self.retry(countdown=0.1)
    if key == 'stale' and not self.request.delivery_info['redelivered']:
        print('the task waits', flush=True)
        fencerider.current().sleep(600)
    url = f"http://{couch.hostname}:{couch.port}/{os.environ['WORKER_DATABASE']}/{key}"
    login = {'Authorization': b'Basic ' + base64.b64encode(f'{couch.username}:{couch.password}'.encode())}
    urllib.request.urlopen(urllib.request.Request(url, json.dumps({'key': key, 'count': 1}).encode(), login, method='PUT'))
`

func TestCeleryAcknowledgesOnlyTasksWithALeaseLate(t *testing.T) {
	pythons := harness.Pythons(t)
	t.Parallel()
	for version, python := range pythons {
		for name, c := range map[string]struct{ pool, stops string }{
			"prefork":                     {"prefork", ""},
			"prefork that stops its task": {"prefork", "1"},
			"threads":                     {"threads", ""},
			"solo":                        {"solo", ""},
			"gevent":                      {"gevent", ""},
		} {
			t.Run(version+"/"+name, func(t *testing.T) {
				t.Parallel()
				leasetest.RequireTool(t, python, "-c", "import gevent")
				checkAcknowledgesLate(t, python, c.pool, c.stops)
			})
		}
	}
}

func checkAcknowledgesLate(t *testing.T, python, pool, stops string) {
	t.Helper()
	x, dir := example{World: harness.NewWorld(t), key: "key", task: "work"}, t.TempDir()
	dead := harness.NewDeadLetters(t, x.World, nil).Dead
	const defaults = "defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\n"
	s := x.sidecar(x.rightPolicy()+defaults, "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LEND_WAIT=1s")
	harness.MustWrite(t, dir+"/defaults.py", tasksWithDefaults)
	command := fmt.Sprint(python, " -m celery --workdir ", dir, " -A defaults worker -c 1 --without-mingle --without-gossip -P ", pool)
	env := append(append(harness.LibraryPaths(t), s.WorkerEnv()...), "WORKER_STOPS="+stops)
	_, out := beginWorker(x.World, s, queueWorker{command: strings.Fields(command), env: env})
	stores := func(key string) {
		leasetest.Eventually(t, "the task "+key+" stores its result", func() bool { return x.count(key) == 1 })
		x.WaitForRelease(key)
	}

	x.send("stale")
	s.WaitForOutput(out, "the task waits")
	x.InvalidateLease(harness.Identity(t, "stale"), leaseclient.StateRevoked)
	stores("stale")

	// The task without a key is acknowledged before it runs, so its Reject has no effect.
	for _, key := range []string{"", "rejects", "fails", "retries"} {
		x.send(key)
	}
	stores("retries")

	var keys []string
	leasetest.Eventually(t, "two tasks are dead-lettered", func() bool {
		d, found, err := x.Channel.Get(dead, true)
		require.NoError(t, err)
		if found {
			keys = append(keys, string(d.Body))
		}
		return len(keys) == 2
	})
	assert.ElementsMatch(t, []string{`[[],{"key":"rejects"},{}]`, `[[],{"key":"fails"},{}]`}, keys)
	assert.NotContains(t, out.String(), "does not protect")
}
