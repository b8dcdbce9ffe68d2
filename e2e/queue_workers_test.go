package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
)

// queueWorker is one of the example workers that take jobs from a queue.
type queueWorker struct {
	// queue is the queue's name in the shipped policy.
	queue   string
	command []string
	// job returns a message that makes the worker count in a target's document.
	job func(target string) amqp091.Publishing
	env []string
}

// plainJob is a job that names its target in a JSON body.
func plainJob(target string) amqp091.Publishing {
	return amqp091.Publishing{Body: fmt.Appendf(nil, `{"target_id":%q}`, target)}
}

// celeryJob is a task as Celery sends it, with the target as its argument.
func celeryJob(target string) amqp091.Publishing {
	id := leaseclient.NewID("task")
	return amqp091.Publishing{
		ContentType: "application/json", ContentEncoding: "utf-8", CorrelationId: id,
		Headers: amqp091.Table{"lang": "py", "task": "celery_worker.count_in", "id": id, "root_id": id},
		Body:    fmt.Appendf(nil, `[[%q],{},{}]`, target),
	}
}

func TestQueueWorkerPika(t *testing.T) {
	t.Parallel()
	countsEveryJob(t, queueWorker{queue: "jobs", command: []string{python, "pika_worker.py"}, job: plainJob})
}

func TestQueueWorkerAmqplib(t *testing.T) {
	t.Parallel()
	countsEveryJob(t, queueWorker{
		queue: "jobs", command: []string{"node", "amqplib_worker.js"}, job: plainJob,
		env: []string{"NODE_PATH=" + filepath.Join(npmModules(t), "node_modules")},
	})
}

func TestQueueWorkerCelery(t *testing.T) {
	t.Parallel()
	needs(t, python, "-c", "import kombu, celery")
	countsEveryJob(t, queueWorker{
		queue: "celery", job: celeryJob,
		command: []string{python, "-m", "celery", "-A", "celery_worker", "worker", "--concurrency", "4", "--without-mingle", "--without-gossip"},
	})
}

// countsEveryJob runs two workers, each behind a sidecar of its own with the shipped policy. The
// jobs are for a few targets, and every job must count once.
func countsEveryJob(t *testing.T, k queueWorker) {
	t.Helper()
	w := newWorld(t)
	w.useQueueExample(k.queue)
	const targets, each = 3, 6
	for range each {
		for n := range targets {
			if err := w.ch.PublishWithContext(t.Context(), "", w.queue, false, false, k.job(fmt.Sprint("t", n))); err != nil {
				t.Fatal(err)
			}
		}
	}
	for range 2 {
		s := w.start("guarded")
		s.ready()
		w.beginWorker(s, k)
	}
	for n := range targets {
		name := fmt.Sprint("t", n)
		eventually(t, "every job of "+name+" counts", func() bool {
			r, err := w.do(w.bare(), http.MethodGet, "/"+name, "")
			return err == nil && r.json()["count"] == float64(each)
		})
	}
	eventually(t, "nothing is left in the queue", func() bool { return w.waiting(w.queue) == 0 })
	for n := range targets {
		doc := w.direct(http.MethodGet, fmt.Sprint("/t", n), "", http.StatusOK).json()
		if rev, _ := doc["_rev"].(string); !strings.HasPrefix(rev, fmt.Sprintf("%d-", each)) {
			t.Errorf("t%d was not written once for each of %d jobs: %v", n, each, doc)
		}
	}
}

// useQueueExample gives sidecars the example's policy, with the world's queue in the place of one of its queues.
func (w *world) useQueueExample(queue string) {
	t := w.t
	t.Helper()
	b, err := os.ReadFile(exampleFile(t, "queue/policy.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	w.policy = filepath.Join(t.TempDir(), "policy.yaml")
	policy := strings.NewReplacer("database: results", "database: "+w.db, "queue: "+queue, "queue: "+w.queue).Replace(string(b))
	if err := os.WriteFile(w.policy, []byte(policy), 0o600); err != nil {
		t.Fatal(err)
	}
	// Celery creates an exchange with the name of its queue.
	t.Cleanup(func() { _ = w.ch.ExchangeDelete(w.queue, false, false) })
}

// bare returns CouchDB's URL without credentials.
func (w *world) bare() string {
	u := *w.couch
	u.User = nil
	return u.String()
}

// beginWorker starts a worker behind a sidecar. It is killed at the end of the test.
func (w *world) beginWorker(s *sidecar, k queueWorker) {
	w.t.Helper()
	out := &output{}
	cmd := exec.Command(k.command[0], k.command[1:]...)
	cmd.Dir = exampleFile(w.t, "queue")
	cmd.Env = append(append(os.Environ(), k.env...), "COUCHDB_URL="+through(w.couch, s.couch), "AMQP_URL="+through(w.amqp, s.amqp), "WORKER_DATABASE="+w.db, "WORKER_QUEUE="+w.queue, "PYTHONDONTWRITEBYTECODE=1")
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if w.t.Failed() {
			w.t.Logf("the worker said\n%s", out)
		}
	})
}
