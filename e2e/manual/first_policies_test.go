package manual

import (
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// steppingWorker writes a document and a message for each job, and prints what has happened to each. A run first waits for
// the file with its fencing token.
const steppingWorker = `import json, os, time, pika, shop
channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
channel.confirm_delivery()
for method, properties, body in channel.consume(shop.QUEUE):
    order, token = json.loads(body)['order_id'], properties.headers['x-fencerider-job-token']
    print(f'run {token} starts', flush=True)
    while not os.path.exists(f'go-{token}'):
        time.sleep(0.05)
    for write, refusal, attempt in (
        ('document', shop.LeaseLost, lambda: shop.count(order)),
        ('message', pika.exceptions.NackError, lambda: channel.basic_publish('amq.topic', shop.DONE, json.dumps({'order_id': order, 'run': token}))),
    ):
        try:
            attempt()
        except refusal:
            print(f'run {token}: the {write} is refused', flush=True)
    channel.basic_ack(method.delivery_tag)
`

// announcements returns a queue that gets the messages of the workers in deploy/examples/orders.
func (x *terminal) announcements() <-chan amqp091.Delivery {
	x.T.Helper()
	queue, err := x.Channel.QueueDeclare("", false, true, true, false, nil)
	require.NoError(x.T, err)
	require.NoError(x.T, x.Channel.QueueBind(queue.Name, x.Queue+".done", "amq.topic", false, nil))
	messages, err := x.Channel.Consume(queue.Name, "", true, false, false, false, nil)
	require.NoError(x.T, err)
	return messages
}

// printedPolicies returns each policy of a page, whether it is indented or between fences.
func printedPolicies(page string) []string {
	return regexp.MustCompile(`(?m)^ *version: \d\n(?:[ a-z].*\n)+`).FindAllString(page, -1)
}

// examplePolicy is the one policy of the README, the demo, the compose file and the manual.
const examplePolicy = "deploy/examples/orders/policy.yaml"

func TestFirstPolicyFencesADocumentAndAMessageAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	x := newTerminal(t)

	checkFence(x, printedPolicies(x.read("README.md"))[0])
}

// checkFence revokes the lease of a job's first run. Only the document and the message of its retry may arrive.
func checkFence(x *terminal, policy string) {
	t, messages := x.T, x.announcements()
	x.write("policy.yaml", policy)
	x.write("worker.py", steppingWorker)
	run := x.start(x.addresses() + "PYTHONPATH=deploy/examples/orders:$PYTHONPATH fencerider dev --policy policy.yaml -- python3 worker.py")
	x.send(`{"order_id":"order-7"}`)
	run.waitForOutput("run 1 starts")

	x.start("fencerider dev revoke").expectExit(0)
	x.write("go-1", "")
	run.waitForOutput("run 1: the document is refused", "run 1: the message is refused", "run 2 starts")
	x.Direct(http.MethodGet, "/order-7", "", http.StatusNotFound)

	x.write("go-2", "")
	message := harness.Receive(t, "a message arrives", messages)
	assert.JSONEq(t, `{"order_id":"order-7","run":"2"}`, string(message.Body))
	assert.EqualValues(t, 2, harness.Token(message))
	x.checkStamped("order-7", `"count":1`)
	assert.EqualValues(t, 2, x.DocumentToken("order-7"))
}

func TestEveryPartQuotesOneExamplePolicy(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	example := files[examplePolicy]
	lines := func(policy string) []string {
		return strings.Split(regexp.MustCompile(`(?m)^ +| *#.*|EOF\n`).ReplaceAllString(policy, ""), "\n")
	}

	assert.Equal(t, []string{example}, printedPolicies(files["README.md"]))
	for path, text := range files {
		for _, policy := range printedPolicies(text) {
			isOfTheExample := strings.HasPrefix(path, "docs/") && strings.Contains(policy, "queue: jobs")
			exemptsATask := strings.Contains(policy, "named_tasks.report") // the test of that page runs it
			// The guide to policies develops an application of its own, which has a different database.
			isOfTheGuide := path == "docs/writing-a-policy.md" && strings.Contains(policy, "database: shop")
			if isOfTheExample && !exemptsATask && !isOfTheGuide {
				assert.Subset(t, lines(example), lines(policy), "%s may only leave lines out", path)
			}
		}
	}
	for _, user := range []string{"deploy/demo/demo.py", "docs/production.md", "docs/your-worker.md"} {
		assert.Contains(t, files[user], strings.TrimPrefix(examplePolicy, "deploy/"), user)
	}
	assert.Contains(t, files["deploy/compose.yaml"], "./examples/orders:/etc/fencerider:")
	others, err := filepath.Glob(filepath.Join(filepath.Dir(examplePolicy), "*.yaml"))
	require.NoError(t, err)
	assert.Equal(t, []string{examplePolicy}, others)
}
