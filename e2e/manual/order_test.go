package manual

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// orderWorker runs each job in a thread, and appends the job's number to its target's document. A replica of the version
// "old" never finishes a job 2, so a deploy meets running and waiting jobs.
const orderWorker = `#!/usr/bin/env python3
import json, os, threading, pika, results

def work(tag: int, order_id: str, n: int) -> None:
    if n == 2 and os.environ['VERSION'] == 'old':
        print('is busy', flush=True)
        return
    doc = results.read(order_id)
    results.ask('PUT', order_id, {**doc, 'order_id': order_id, 'jobs': doc.get('jobs', []) + [n]})
    print('has finished a job', flush=True)
    channel.connection.add_callback_threadsafe(lambda: channel.basic_ack(tag))

channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
channel.basic_qos(prefetch_count=12)
channel.basic_consume(os.environ['WORKER_QUEUE'], lambda _, method, __, body: threading.Thread(
    target=work, args=[method.delivery_tag], kwargs=json.loads(body)).start())
print('is consuming', flush=True)
channel.start_consuming()
`

func TestRecipeForOrderRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	const page, targets = "docs/fifo-per-key.md", 12
	x := newTerminal(t)
	create, replicas := x.codeBlocks(page, "Create the queues"), x.codeBlocks(page, "Give each replica its queue")
	x.UseBroker(harness.NewDedicatedBroker(t, "", strings.TrimPrefix(strings.TrimSpace(create[0]), "rabbitmq-plugins enable ")))
	x.env = append(x.env, "AMQP_URL="+x.AMQP.String())
	x.write("producer.py", regexp.MustCompile(`(?m)^    `).ReplaceAllString(create[1]+x.codeBlocks(page, "Publish by key")[0], ""))
	x.write("policy.yaml", regexp.MustCompile(`acks: .*\n`).ReplaceAllLiteralString(x.read(examplePolicy), strings.TrimLeft(replicas[0], " ")))
	x.write("worker", orderWorker)
	x.write("results.py", x.read("deploy/examples/queue/results.py"))
	x.write("fencerider.env", fmt.Sprintf("FENCERIDER_VALKEY_URL=%s\nFENCERIDER_COUCHDB_URL=%s\nFENCERIDER_AMQP_URL=%s\n"+
		"FENCERIDER_COUCH_LOGIN=sidecar\nFENCERIDER_AMQP_LOGIN=sidecar\n", x.Valkey, x.Couch, x.AMQP))
	x.start("chmod +x worker; python3 producer.py; fencerider init --env-file fencerider.env").expectExit(0)
	startReplica := func(version string, n int) *script {
		// The replicas share a machine, so each needs its own ports and sockets.
		s := x.start(fmt.Sprintf("export VERSION=%s N=%d; export FENCERIDER_SOCKET_DIR=$PWD/$VERSION$N "+
			"FENCERIDER_COUCH_LISTEN=%s FENCERIDER_AMQP_LISTEN=%s FENCERIDER_ADMIN_LISTEN=%s; unset AMQP_URL\n%s",
			version, n, harness.FreeAddr(t), harness.FreeAddr(t), harness.FreeAddr(t), replicas[1]))
		s.waitForOutput("is consuming")
		return s
	}

	before := []*script{startReplica("old", 0), startReplica("old", 1)}
	x.start(fmt.Sprintf(`python3 -c "import producer
for i in range(%d * 5): producer.send({'order_id': f't{i // 5}', 'n': i %% 5})"`, targets)).expectExit(0)

	for n, old := range before {
		leasetest.Eventually(t, "two targets run beside each other", func() bool { return strings.Count(old.out.String(), "is busy") >= 2 })
		next := startReplica("new", n)
		old.stop()
		next.waitForOutput("has finished a job")
	}

	for target := range targets {
		var doc struct{ Jobs []int }
		leasetest.Eventually(t, fmt.Sprint("all jobs have run for target ", target), func() bool {
			a, err := x.Do(x.CouchURLWithoutAuth(), http.MethodGet, fmt.Sprint("/t", target), "")
			require.NoError(t, err)
			require.NoError(t, json.Unmarshal([]byte(a.Body), &doc))
			// A job that the deploy has interrupted may write twice in a row.
			doc.Jobs = slices.Compact(doc.Jobs)
			return len(doc.Jobs) >= 5
		})
		assert.Equal(t, []int{0, 1, 2, 3, 4}, doc.Jobs, "target %d", target)
	}
}
