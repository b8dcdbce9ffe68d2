package clients

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// policyWithKeys takes a queue, and the keys of jobs and documents. No message of a job can pass.
const policyWithKeys = `version: 2
rabbit:
  acks: [{queue: %s, key: %s}]
  rules: [{exchange: amq.topic, identity: {target_id: other}}]
couch:
  rules: [{database: "*", key: %s}]
`

func TestExamplesRejectAJobThatIsRefusedForGood(t *testing.T) {
	t.Parallel()
	const python = harness.Python + " "
	const celery, worker = python + "-m celery ", " worker -P solo --without-mingle --without-gossip --without-heartbeat"
	paths := harness.LibraryPaths(t, filepath.Join(npmModules(t), "node_modules"))
	for name, example := range map[string]struct {
		command, key, task string
		publishes          bool
	}{
		"worker.py":         {python + "../orders/worker.py", "order_id", "", true},
		"named_worker.py":   {python + "../orders/named_worker.py", "order_id", "", true},
		"named_worker.js":   {"node ../orders/named_worker.js", "order_id", "", true},
		"named_tasks.py":    {celery + "--workdir ../orders -A named_tasks" + worker, "order_id", "named_tasks.ship", false},
		"pika_worker.py":    {python + "pika_worker.py", "target_id", "", false},
		"once_worker.py":    {python + "once_worker.py", "target_id", "", true},
		"amqplib_worker.js": {"node amqplib_worker.js", "target_id", "", false},
		"celery_worker.py":  {celery + "-A celery_worker" + worker, "target_id", "celery_worker.count_in", false},
	} {
		// A result with all fields of its job would pass as a retry.
		job := amqp091.Publishing{MessageId: "1", Body: fmt.Appendf(nil, `{%q:"a","seconds":0}`, example.key)}
		if example.task != "" {
			job = celeryJob("")
			job.Headers["task"], job.Body = example.task, fmt.Appendf(nil, `[[],{%q:"a"},{}]`, example.key)
		}
		mistakes := map[string][2]string{"jobs": {"absent", example.key}, "documents": {example.key, "absent"}}
		if example.publishes {
			mistakes["messages"] = [2]string{example.key, example.key}
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
			dead := keepDeadLetters(w)
			for rule, keys := range mistakes {
				harness.MustWrite(t, w.Policy, fmt.Sprintf(policyWithKeys, w.Queue, keys[0], keys[1]))
				s := w.Start("guarded")
				s.Ready()
				beginWorker(w, s, queueWorker{command: strings.Fields(example.command), env: paths})

				require.NoError(t, w.Channel.Publish("", w.Queue, false, false, job))

				leasetest.Eventually(t, "a wrong rule for "+rule+" makes a dead letter", func() bool {
					_, found, err := w.Channel.Get(dead, true)
					return err == nil && found
				})
				s.Stop()
			}
		})
	}
}

// keepDeadLetters runs the shipped script, and returns the queue of dead letters.
func keepDeadLetters(w *harness.World) string {
	ctl := "RABBITMQCTL=deploy/services.sh ctl " + leasetest.Service(w.T, "FENCERIDER_TEST_SERVICES_DIR")
	harness.Must(w.T, exec.Command("env", ctl, "deploy/rabbitmq/dead-letters.sh", "keep", w.Queue))
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(w.Queue+".dead", false, false, false) })
	return w.Queue + ".dead"
}
