package clients

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// queueWorker is one of the example workers that take jobs from a queue.
type queueWorker struct {
	// queue is the queue's name in the shipped policy.
	queue   string
	command []string
	// job returns a message that makes the worker count in a target's document.
	job func(key string) amqp091.Publishing
	env []string
}

// plainJob is a job that names its target in a JSON body.
func plainJob(key string) amqp091.Publishing {
	return amqp091.Publishing{Body: fmt.Appendf(nil, `{"target_id":%q}`, key)}
}

// celeryJob is a task as Celery sends it, with the target as its argument.
func celeryJob(key string) amqp091.Publishing {
	id := leaseclient.NewID("task")
	return amqp091.Publishing{
		ContentType: "application/json", ContentEncoding: "utf-8", CorrelationId: id,
		Headers: amqp091.Table{"lang": "py", "task": "celery_worker.count_in", "id": id, "root_id": id},
		Body:    fmt.Appendf(nil, `[[%q],{},{}]`, key),
	}
}

func TestQueueWorkerPika(t *testing.T) {
	t.Parallel()
	checkCountsEveryJob(t, queueWorker{queue: "jobs", command: []string{harness.Python, "pika_worker.py"}, job: plainJob})
}

func TestQueueWorkerAmqplib(t *testing.T) {
	t.Parallel()
	checkCountsEveryJob(t, queueWorker{
		queue: "jobs", command: []string{"node", "amqplib_worker.js"}, job: plainJob,
		env: []string{"NODE_PATH=" + filepath.Join(npmModules(t), "node_modules")},
	})
}

func TestQueueWorkerCelery(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	checkCountsEveryJob(t, queueWorker{
		queue: "celery", job: celeryJob,
		command: []string{harness.Python, "-m", "celery", "-A", "celery_worker", "worker", "--concurrency", "4", "--without-mingle", "--without-gossip"},
	})
}

// checkCountsEveryJob runs two workers, each behind a sidecar of its own with the shipped policy. The
// jobs are for a few targets, and every job must count once.
func checkCountsEveryJob(t *testing.T, k queueWorker) {
	t.Helper()
	w := harness.NewWorld(t)
	w.UseQueueExample(k.queue)
	const targets, each = 3, 6
	for range each {
		for n := range targets {
			require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, k.job(fmt.Sprint("t", n))))
		}
	}
	for range 2 {
		s := w.Start("guarded")
		s.WaitReady()
		beginWorker(w, s, k)
	}
	for n := range targets {
		name := fmt.Sprint("t", n)
		leasetest.Eventually(t, "every job of "+name+" counts", func() bool {
			r, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/"+name, "")
			return err == nil && r.JSON()["count"] == float64(each)
		})
	}
	leasetest.Eventually(t, "nothing is left in the queue", func() bool { return w.QueueDepth(w.Queue) == 0 })
	for n := range targets {
		doc := w.Direct(http.MethodGet, fmt.Sprint("/t", n), "", http.StatusOK).JSON()
		if rev, _ := doc["_rev"].(string); !strings.HasPrefix(rev, fmt.Sprintf("%d-", each)) {
			t.Errorf("t%d was not written once for each of %d jobs: %v", n, each, doc)
		}
	}
}

// beginWorker starts a worker behind a sidecar. It is killed at the end of the test.
func beginWorker(w *harness.World, s *harness.Sidecar, k queueWorker) (*exec.Cmd, *harness.Output) {
	w.T.Helper()
	out := &harness.Output{}
	cmd := exec.Command(k.command[0], k.command[1:]...)
	cmd.Dir = harness.ExampleFile(w.T, "queue")
	cmd.Env = append(append(os.Environ(), k.env...), "COUCHDB_URL="+harness.WithHost(w.Couch, s.Couch), "AMQP_URL="+harness.WithHost(w.AMQP, s.AMQP), "WORKER_DATABASE="+w.DB, "WORKER_QUEUE="+w.Queue, "PYTHONDONTWRITEBYTECODE=1")
	cmd.Stdout, cmd.Stderr = out, out
	require.NoError(w.T, cmd.Start())
	w.T.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if w.T.Failed() {
			w.T.Logf("the worker said\n%s", out)
		}
	})
	return cmd, out
}
