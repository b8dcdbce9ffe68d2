package manual

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const pageOfYourWorker = "docs/your-worker.md"

// celeryCommand replaces the command celery, which not every package of Celery has.
var celeryCommand = strings.NewReplacer("celery -A", "python3 -m celery -A")

// printedApplication returns the Celery application that the tutorial prints.
func printedApplication(t testing.TB) string {
	t.Helper()
	return fencedBlock(t, pageOfYourWorker, "A Celery worker", "python")
}

// saveApplication saves the page's application and its policy.
func (x *terminal) saveApplication() {
	x.write("named_tasks.py", printedApplication(x.T)+"app.conf.worker_concurrency = 2\n")
	x.write("policy.yaml", x.commandsUnder(pageOfYourWorker, "A task without a key"))
	x.T.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
}

func TestPlainWorkerIsRetriedAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	const heading = "Try the plain worker"
	x := newTerminalOf(t, worldWithoutDatabase(t), harness.Binary(t, "guarded"), ".")
	steps := x.codeBlocks(pageOfYourWorker, heading)
	require.Len(t, steps, 3)
	addresses, start, revoke := steps[0], steps[1], steps[2]

	run := x.start(addresses + start + "wait")
	run.waitForOutput("has finished order-7", "released (key order-7, token 1)")
	x.checkStamped("order-7", `"count":1`)

	x.start(addresses + revoke).expectExit(0)
	for line := range strings.Lines(fencedBlock(t, pageOfYourWorker, heading, "text")) {
		_, withoutTime, _ := strings.Cut(line, " ")
		run.waitForOutput(strings.ReplaceAll(withoutTime, "results", x.DB))
	}
	run.waitForOutput("released (key order-7, token 3)")
	x.checkStamped("order-7", `"count":2`)
	assert.NotContains(t, run.out.String(), "Traceback")
}

// reportingWorker fails every job. It calls report_failure, which must be defined before it.
const reportingWorker = `
import pika
channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
for method, properties, body in channel.consume(os.environ['WORKER_QUEUE']):
    try:
        raise LookupError(json.loads(body)['error'])
    except Exception as error:
        report_failure(properties, error)
        channel.basic_reject(method.delivery_tag, requeue=False)
`

func TestWorkerWithoutALibraryReportsItsErrorAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	const page, heading = "docs/without-a-library.md", "Report why a job failed"
	sendsPrintedLine := `import json, os, socket
def report_failure(properties, error):
    line = """` + fencedBlock(t, page, heading, "json") + `"""
    with socket.socket(socket.AF_UNIX) as events:
        events.connect(os.environ['FENCERIDER_EVENTS_SOCKET'])
        events.sendall(line.replace('lease_...', properties.headers['x-fencerider-job-lease']).encode())
`
	function := fencedBlock(t, page, heading, "python")

	for name, c := range map[string]struct{ code, message, want string }{
		"line":         {sendsPrintedLine, "", "KeyError: no such order"},
		"function":     {function, "no such customer", "LookupError: no such customer"},
		"long message": {function, strings.Repeat("é", 2000), "LookupError: éé"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newTerminal(t)
			x.write("worker.py", c.code+reportingWorker)
			x.send(`{"order_id":"order-7","error":"` + c.message + `"}`)

			run := x.start(x.addresses() + "fencerider dev --policy " + examplePolicy + " -- python3 worker.py")
			run.waitForOutput("released (key order-7, token 1)")

			leasetest.Eventually(t, "failures lists "+c.want, func() bool {
				failures := x.start("fencerider failures --target order-7")
				failures.expectExit(0)
				return strings.Contains(failures.out.String(), c.want)
			})
		})
	}
}

func TestTaskIsStoppedAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	x := newTerminal(t)
	x.saveApplication()
	x.env = append(x.env, "PYTHONUNBUFFERED=1")
	commands := x.codeBlocks(pageOfYourWorker, "Try the Celery worker")

	run := x.start(x.addresses() + celeryCommand.Replace(commands[0]) + "wait")
	run.waitForOutput("ships order-9")
	leasetest.Eventually(t, "the task without a key has written", func() bool {
		return strings.Contains(x.Direct(http.MethodGet, "/_all_docs", "", http.StatusOK).Body, `"report:`)
	})

	x.start(commands[1]).expectExit(0)
	run.waitForOutput("exitcode 75")
	leasetest.Eventually(t, "the task runs again", func() bool { return strings.Count(run.out.String(), "ships order-9") == 2 })
	x.Direct(http.MethodGet, "/order-9", "", http.StatusNotFound)

	x.write("producer.py", "from named_tasks import ship; ship.delay('order-7'); ship.delay(order_id='order-7')")
	x.start(x.addresses() + "PYTHONPATH=leaseclient/python python3 producer.py").expectExit(0)
	x.checkStamped("order-7", `"_rev":"2-`)
	assert.NotContains(t, run.out.String(), "REFUSED")
}

// examplePolicyWith returns the example's policy with another part for CouchDB.
func (x *terminal) examplePolicyWith(couch string) string {
	jobs, _, _ := strings.Cut(x.read(examplePolicy), "couch:")
	return jobs + strings.TrimSpace(couch)
}

// codeOfRow returns the first code in the second column of the row that begins with a text.
func (x *terminal) codeOfRow(page, start string) string {
	x.T.Helper()
	row := regexp.MustCompile(`(?m)^\| ` + start + ".*? \\| `(.*?)`").FindStringSubmatch(x.read(page))
	require.NotNil(x.T, row, "%s has no row %q", page, start)
	return row[1]
}

// runOneJob runs a worker that executes a script for one job. Every request of the script must succeed.
func (x *terminal) runOneJob(policy, job, script string) {
	x.T.Helper()
	x.write("policy.yaml", policy)
	x.write("job", "cat\n"+script+"\necho the job is done")
	x.write("worker", `exec amqp-consume -u "$AMQP_URL" -q jobs -c 1 -- sh -e job`)
	x.send(job)
	x.start(x.addresses()+"fencerider dev --policy policy.yaml -- sh worker").expectExit(0, "the job is done")
}

func TestVariantsOfThePolicyWorkAsPrinted(t *testing.T) {
	t.Parallel()
	const job, storeOrder = `{"order_id":7}`, `curl -sf -X PUT $COUCHDB_URL/results/a -d '{"order_id":7}'`

	for row, id := range map[string]string{"The key is the document": "7", "The ID of order 7": "order:7"} {
		t.Run(row, func(t *testing.T) {
			t.Parallel()
			x := newTerminal(t)
			policy := x.examplePolicyWith(x.codeOfRow(pageOfYourWorker, row))

			x.runOneJob(policy, job, "curl -sf -X PUT -d {} $COUCHDB_URL/results/"+id)

			x.checkStamped(id, id)
		})
	}

	t.Run("result backend", func(t *testing.T) {
		t.Parallel()
		x, backend := newTerminal(t), harness.NewWorld(t)
		policy := x.examplePolicyWith(x.codeOfRow(pageOfYourWorker, "Another database"))

		x.runOneJob(policy, job, storeOrder+"; curl -sf -X PUT -d {} $COUCHDB_URL/"+backend.DB+"/celery-task-meta-1")

		x.checkStamped("a", "order_id")
		backend.Direct(http.MethodGet, "/celery-task-meta-1", "", http.StatusOK)
	})

	t.Run("NestJS", func(t *testing.T) {
		t.Parallel()
		x := newTerminal(t)
		policy := strings.Replace(x.read(examplePolicy), "key: order_id", x.codeOfRow("docs/frameworks.md", "NestJS"), 1)

		x.runOneJob(policy, `{"pattern":"ship","data":`+job+`,"id":"1"}`, storeOrder)

		x.checkStamped("a", "order_id")
	})
}

func TestTasksWithDifferentKeysGetTheirLeasesAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.write("policy.yaml", x.commandsUnder("docs/celery.md", "Tasks with different keys"))
	const explain, both = "fencerider policy explain --policy policy.yaml ", `{"order_id":"o7","user_id":"u9"}`

	for thing, key := range map[string]string{"orders": "o7", "users": "u9"} {
		x.start(explain+"--delivery celery --header task="+thing+".update --body '[[],"+both+",{}]'").expectExit(0, key)
		x.start(explain+"--couch 'PUT /"+thing+"/a' --body '"+both+"'").expectExit(0, key)
	}
}
