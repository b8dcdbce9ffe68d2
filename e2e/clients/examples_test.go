package clients

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// example is a shipped queue worker with a world of its own.
type example struct {
	*harness.World
	worker queueWorker
	// key is the field with a job's key. task is set for Celery.
	key, task string
	publishes bool
}

// withEachExample makes a test parallel, and runs it with each shipped queue worker, except the named ones.
func withEachExample(t *testing.T, test func(*testing.T, example), except ...string) {
	t.Helper()
	t.Parallel()
	const python = harness.Python + " "
	const celery, worker = python + "-m celery ", " worker -c 1 --without-mingle --without-gossip --without-heartbeat"
	paths := harness.LibraryPaths(t, filepath.Join(npmModules(t), "node_modules"))
	for name, c := range map[string]struct {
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
		if slices.Contains(except, name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := queueWorker{command: strings.Fields(c.command), env: paths}
			test(t, example{harness.NewWorld(t), k, c.key, c.task, c.publishes})
		})
	}
}

func (x example) rightPolicy() string {
	return fmt.Sprintf(`version: 2
rabbit: {acks: [{queue: %s, key: %s}], unmatched: pass}
couch: {rules: [{database: "*", key: %[2]s}]}
`, x.Queue, x.key)
}

func (x example) sidecar(policy string, settings ...string) *harness.Sidecar {
	x.Policy = filepath.Join(x.T.TempDir(), "policy.yaml")
	harness.MustWrite(x.T, x.Policy, policy)
	s := x.Start("guarded", append(settings, "FENCERIDER_TTL_DEFAULT=30s")...)
	s.WaitReady()
	return s
}

func (x example) send(key string) {
	// A result with all fields of its job would pass as a retry.
	job := amqp091.Publishing{MessageId: leaseclient.NewID("job"), Body: fmt.Appendf(nil, `{%q:%q,"seconds":0}`, x.key, key)}
	if x.task != "" {
		job = celeryJob("")
		job.Headers["task"], job.Body = x.task, fmt.Appendf(nil, `[[],{%q:%q},{}]`, x.key, key)
	}
	require.NoError(x.T, x.Channel.Publish("", x.Queue, false, false, job))
}

// count returns the count in a key's document, or 0 without a document.
func (x example) count(key string) int {
	answer, err := x.Do(x.CouchURLWithoutAuth(), http.MethodGet, "/"+key, "")
	require.NoError(x.T, err)
	count, _ := answer.JSON()["count"].(float64)
	return int(count)
}

// terminatedInAJob starts the worker, and sends it SIGTERM while its first write is held.
func (x example) terminatedInAJob(s *harness.Sidecar) (*exec.Cmd, delayedWrite) {
	first := delayFirstWrite(x.T, s.Couch)
	worker, out := beginWorker(x.World, &harness.Sidecar{Couch: first.address, AMQP: s.AMQP}, x.worker)
	require.True(x.T, harness.WaitForSignal(first.reached), "the job does not write")
	require.NoError(x.T, worker.Process.Signal(syscall.SIGTERM))
	if x.task != "" {
		s.WaitForOutput(out, "Warm shutdown")
	}
	return worker, first
}

func (x example) awaitExit(worker *exec.Cmd) error {
	ended := make(chan error, 1)
	go func() { ended <- worker.Wait() }()
	return harness.Receive(x.T, "the worker exits", ended)
}

func TestExamplesFinishTheirJobAtSIGTERM(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		s := x.sidecar(x.rightPolicy())
		x.send("a")
		x.send("a")

		worker, write := x.terminatedInAJob(s)
		close(write.resume)
		require.NoError(t, x.awaitExit(worker))
		s.Stop()

		assert.Equal(t, 1, x.count("a"), "finished jobs")
		leasetest.Eventually(t, "only the second job waits", func() bool { return x.QueueDepth(x.Queue) == 1 })
	})
}

// At the loss of a fixed key, the worker gets SIGTERM, and the job at the worker is refused. A Celery task does not hear of that signal.
func TestExamplesRequeueAJobThatIsRefusedAfterSIGTERM(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		s := x.StartWithLease("guarded", "fixed", "FENCERIDER_TTL_DEFAULT=30s")
		x.send("a")

		worker, write := x.terminatedInAJob(s)
		x.InvalidateLease(harness.Identity(t, "fixed"), leaseclient.StateRevoked)
		close(write.resume)
		assert.Equal(t, "lease_lost", harness.Receive(t, "the write is answered", write.code))
		require.NoError(t, x.awaitExit(worker))

		leasetest.Eventually(t, "the job waits", func() bool { return x.QueueDepth(x.Queue) == 1 })
	}, "named_tasks.py", "celery_worker.py")
}

// The signal comes after Node has polled for events, and before it runs the callback of an answer.
func TestNodeExamplesRequeueAJobWhileSIGTERMIsPending(t *testing.T) {
	t.Parallel()
	const worker = `
		const { giveUp } = require(process.argv[1])
		const channel = { nack: () => console.log('requeued'), reject: () => console.log('rejected') }
		require('node:fs').stat('.', () => {
			process.kill(process.pid, 'SIGTERM')
			giveUp(channel, { properties: {} }, true)
		})`
	for _, consumer := range []string{"queue/consumer.js", "orders/consumer.js"} {
		out, err := exec.CommandContext(t.Context(), "node", "-e", worker, harness.ExampleFile(t, consumer)).CombinedOutput()

		require.NoError(t, err, string(out))
		assert.Equal(t, "requeued\n", string(out), consumer)
	}
}

// A supervisor that restarts only after a failure would leave the worker down.
func TestNodeExamplesFailWhenTheirQueueIsDeleted(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		worker, _ := beginWorker(x.World, x.sidecar(x.rightPolicy()), x.worker)
		x.send("a")
		leasetest.Eventually(t, "the worker consumes", func() bool { return x.count("a") == 1 })

		_, err := x.Channel.QueueDelete(x.Queue, false, false, false)
		require.NoError(t, err)

		assert.EqualError(t, x.awaitExit(worker), "exit status 1")
	}, "worker.py", "named_worker.py", "named_tasks.py", "pika_worker.py", "once_worker.py", "celery_worker.py")
}

func TestCeleryApplicationRetriesAConflict(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		s := x.sidecar(x.rightPolicy())
		write := delayFirstWrite(t, s.Couch)
		beginWorker(x.World, &harness.Sidecar{Couch: write.address, AMQP: s.AMQP}, x.worker)
		x.send("a")
		require.True(t, harness.WaitForSignal(write.reached), "the job does not write")

		x.Direct(http.MethodPut, "/a", `{"order_id": "a", "count": 10}`, http.StatusCreated)
		close(write.resume)

		leasetest.Eventually(t, "the job counts after the other edit", func() bool { return x.count("a") == 11 })
	}, "worker.py", "named_worker.py", "named_worker.js", "pika_worker.py", "once_worker.py", "amqplib_worker.js", "celery_worker.py")
}

func TestCeleryApplicationCountsOnceIfWriteResponseIsLost(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		s := x.sidecar(x.rightPolicy())
		toSidecar := leasetest.NewLink(t, s.Couch)
		toSidecar.DropRepliesTo("PUT /")
		x.worker.command = append(x.worker.command, "-l", "info")
		_, out := beginWorker(x.World, &harness.Sidecar{Couch: toSidecar.Addr(), AMQP: s.AMQP}, x.worker)
		x.send("a")

		harness.Receive(t, "the answer is lost", toSidecar.DroppedReplies())
		toSidecar.DropReplies(false)

		s.WaitForOutput(out, "succeeded")
		assert.Contains(t, out.String(), "Retry in")
		assert.Equal(t, 1, x.count("a"))
	}, "worker.py", "named_worker.py", "named_worker.js", "pika_worker.py", "once_worker.py", "amqplib_worker.js", "celery_worker.py")
}
