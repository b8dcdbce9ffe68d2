package manual

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const pageOfResults = "docs/out-of-order-results.md"

// replacingWorker replaces a document with each result. It follows a function with_origin.
const replacingWorker = `
import json, os, urllib.error, pika, results

channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
channel.basic_qos(prefetch_count=1)
for method, properties, body in channel.consume(os.environ['WORKER_QUEUE']):
    doc = with_origin(json.loads(body), properties.headers)
    stored = results.read(doc['_id'])
    try:
        results.ask('PUT', doc['_id'], doc | {key: stored[key] for key in stored if key == '_rev'})
        print('run', doc['run'], 'is stored', flush=True)
    except urllib.error.HTTPError as refusal:
        print('run', doc['run'], 'gets', refusal.code, json.load(refusal)['reason'], flush=True)
    channel.basic_ack(method.delivery_tag)
`

// withLateResult returns a terminal whose queue has the results of the runs 1, 3 and 2 of one sender, in this order.
func withLateResult(t *testing.T) *terminal {
	t.Helper()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	x := newTerminal(t)
	x.write("results.py", x.read("deploy/examples/queue/results.py"))
	for run := 1; run <= 3; run++ {
		sender := x.StartWithLease("guarded", "host", "FENCERIDER_TTL_DEFAULT=1m")
		worker := sender.Worker()
		worker.MustPublish(fmt.Sprintf(`{"_id": "page", "run": %d}`, run))
		require.NoError(t, worker.Conn.Close())
		sender.Stop()
	}
	sent := x.DrainQueue()
	require.Len(t, sent, 3)
	for _, m := range []amqp091.Delivery{sent[0], sent[2], sent[1]} {
		require.NoError(t, x.Channel.Publish("", x.Queue, false, false, amqp091.Publishing{Headers: m.Headers, Body: m.Body}))
	}
	return x
}

func TestPolicyForOrderedResultsRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := withLateResult(t)
	blocks := x.codeBlocks(pageOfResults, "Configure the policy")
	x.write("policy.yaml", strings.Replace(blocks[0], "queue: results", "queue: "+x.Queue, 1))
	x.write("worker", "#!/usr/bin/env python3\ndef with_origin(doc, headers): return doc"+replacingWorker)

	x.start(x.addresses()+"chmod +x worker\n"+blocks[1]).waitForOutput("run 1 is stored", "run 3 is stored", "run 2 gets 403 superseded")

	assert.Equal(t, 3.0, x.Get("page")["run"])
}

func TestStoringWorkerAcknowledgesASupersededResultAsPrinted(t *testing.T) {
	t.Parallel()
	x := withLateResult(t)
	blocks := x.codeBlocks(pageOfResults, "Configure the policy")
	x.write("policy.yaml", strings.Replace(blocks[0], "queue: results", "queue: "+x.Queue, 1))
	worker := fencedBlock(t, pageOfResults, "Handle `superseded` in the worker", "python")
	x.write("worker", strings.Replace(worker, "consume('results')", "consume('"+x.Queue+"')", 1))

	run := x.start(x.addresses() + "chmod +x worker\n" + blocks[1])

	run.waitForOutput("a newer result is already stored for page")
	leasetest.Eventually(t, "all three results are acknowledged", func() bool {
		return strings.Count(run.out.String(), "ack      queue") == 3
	})
	assert.Equal(t, 3.0, x.Get("page")["run"])
}

func TestRecipeForResultsWithoutASidecarRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := withLateResult(t)
	blocks := x.codeBlocks(pageOfResults, "If the storing worker has no sidecar")
	indentation := regexp.MustCompile(`(?m)^    `)
	x.write("worker.py", indentation.ReplaceAllString(blocks[0], "")+replacingWorker)

	worker := x.start(x.addresses() + indentation.ReplaceAllString(blocks[1], "") + "exec python3 worker.py")

	worker.waitForOutput("run 1 is stored", "run 3 is stored", "run 2 gets 403 superseded")
	assert.Equal(t, 3.0, x.Get("page")["run"])
}
