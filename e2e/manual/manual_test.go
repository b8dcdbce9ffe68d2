package manual

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// pikaWorker makes the example the "./worker" of the manual.
const pikaWorker = `printf '#!/bin/sh\nexec python3 deploy/examples/queue/pika_worker.py' >worker; chmod +x worker` + "\n"

func TestOwnWorkerRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.send(`{"target_id":"page-1"}`)
	x.start(pikaWorker + x.addresses() + x.codeBlocks("docs/local-development.md", "Run your worker")[0])
	x.checkStamped("page-1", `"count":1`)
}

// TestCeleryIsFencedAsPrinted has a worker with Celery's defaults, and with its broker in its code.
func TestCeleryIsFencedAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	x := newTerminal(t)
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
	x.write("results.py", x.read("deploy/examples/queue/results.py"))
	x.write("tasks.py", `import os, time, celery, results
app = celery.Celery('tasks', broker='amqp://guest:guest@localhost:5672')
app.conf.update(task_default_queue=os.environ['WORKER_QUEUE'], control_exchange=os.environ['WORKER_QUEUE'], worker_concurrency=2)

@app.task
def ship(parcels: int, order_id: str) -> None:
    time.sleep(0.3)  # an early acknowledgement would come before the write
    results.count(order_id)
    print('finished ' + order_id)
`)
	task := func(order string) {
		err := x.Channel.Publish("", x.Queue, false, false, amqp091.Publishing{
			ContentType: "application/json", Headers: amqp091.Table{"task": "tasks.ship", "id": "id-" + order}, Body: fmt.Appendf(nil, `[[1],{"order_id":%q},{}]`, order),
		})
		require.NoError(t, err)
	}
	const worker = "python3 -m celery -A tasks worker task.acks_late=true task.reject_on_worker_lost=true"
	lines := strings.Split(strings.ReplaceAll(x.codeBlocks("docs/writing-a-policy.md", "Let the sidecar suggest a policy")[0], "./worker", worker), "\n")
	x.start(lines[1]).expectExit(3, "no traffic has been recorded in observe mode")
	task("a")
	task("b")
	run := x.start(x.addresses() + lines[0])
	run.waitForOutput("finished a", "finished b", "observed a job")
	run.stop()
	x.start(lines[1]+"; cat policy.yaml; ! grep on_write policy.yaml").expectExit(0, "{any:body.1.order_id}")
	task("c")
	run = x.start(x.addresses() + lines[2])
	run.waitForOutput("released (key c")
	x.checkStamped("c", `"count":1`)
	x.start("fencerider dev revoke").expectExit(0)
	task("d")
	run.waitForOutput("REFUSED", "document=d", "released (key d, token 2)")
	x.checkStamped("d", `"count":1`)
}

func TestPageOfOwnLeasesRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	blocks := x.codeBlocks("docs/without-a-queue.md", "Try it")
	x.start(x.addresses() + blocks[0]).expectExit(0)
	x.checkStamped("page-4", `"count":1`)

	x.start(x.production()).expectExit(0)
	x.start(blocks[1])
	x.start("fencerider wait --env-file fencerider.env\n"+blocks[2]).expectExit(0, `"fencing_token"`)
}

func TestPageOfUnchangedWorkersRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	blocks := x.codeBlocks("docs/without-a-queue.md", "Leases that come with a write")
	x.write("policy.yaml", blocks[0])
	x.start(x.addresses() + blocks[1]).expectExit(0)
	x.checkStamped("page-2", `"target_id":"target-1"`)
}
