package manual

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// firstExample returns the first indented block of a page.
func (x *terminal) firstExample(page string) string {
	x.T.Helper()
	block := regexp.MustCompile(`(?m)(^    .*\n)+`).FindString(x.read(page))
	require.NotEmpty(x.T, block, "%s has no example", page)
	return block
}

// afterProduction leaves the variables, passwords and settings of docs/production.md, with a RabbitMQ user that does not exist yet.
func (x *terminal) afterProduction() {
	x.T.Helper()
	files, err := filepath.Abs(".")
	require.NoError(x.T, err)
	ctl := files + "/deploy/services.sh ctl " + leasetest.Service(x.T, "FENCERIDER_TEST_SERVICES_DIR")
	user := x.DB
	x.T.Cleanup(func() { _ = exec.Command("sh", "-c", ctl+" delete_user "+user).Run() })
	x.start(x.production()).ends(0)
	x.write("amqp-password", "secret")
	x.env = append(x.env, "files="+files, "rabbitmqctl="+ctl, "SIDECAR_USER="+user, "FENCERIDER_AMQP_URL=amqp://"+user+":secret@"+x.AMQP.Host)
}

func TestPageOfInstallBuildsTheBinary(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	commands := strings.ReplaceAll(x.firstExample("docs/production.md"), "~", x.dir)

	assert.Contains(t, harness.Must(t, exec.Command("bash", "-ec", commands)), "fencerider ")
}

func TestPageOfAFixedKeyRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.send(`{"target_id":"order-1"}`)

	x.start(pikaWorker + x.production() + x.firstExample("docs/without-a-queue.md")).says(`"target_id":"target-1"`)

	x.stamped("order-1", `"count":1`)
}

// storingWorker creates a "./worker" that stores each job as a document, and stalls while the file "hold" exists.
const storingWorker = `cat >job <<'EOF'
echo job begins; while [ -e hold ]; do sleep 0.1; done
curl -s "${COUCHDB_URL%/}/$WORKER_DATABASE" -H 'Content-Type: application/json' -d @-
EOF
printf '#!/bin/sh\nexec amqp-consume -u "$AMQP_URL" -q jobs -p 1 sh job' >worker; chmod +x worker
`

func (x *terminal) sendOrder(n int) {
	x.T.Helper()
	x.send(fmt.Sprintf(`{"_id":"invoice-%d","order_id":"order-%[1]d"}`, n))
}

func TestThreeStepsForAnyWorkerRunAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	steps := strings.Split(x.firstExample("docs/queue-workers.md"), "\n")
	for n := 1; n <= 3; n++ {
		x.sendOrder(n)
	}

	observer := x.start(storingWorker + x.addresses() + steps[0])
	observer.says(`"id":"invoice-3"`)
	observer.stop()
	x.start(steps[1]).ends(0)
	x.sendOrder(7)

	x.start(x.addresses() + steps[2]).says("released (target order-7")
	x.stamped("invoice-7", "order-7")
}

func TestPageOfHowItWorksRunsAsPrinted(t *testing.T) {
	t.Parallel()
	const page, dev = "docs/how-it-works.md", "fencerider dev --policy policy.yaml -- ./worker"
	x := newTerminal(t)
	x.write("policy.yaml", x.firstExample(page))
	run := x.start(storingWorker + x.addresses() + dev)

	x.sendOrder(7)
	run.says("released (target order-7, token 1)")
	stored := x.Direct(http.MethodGet, "/invoice-7", "", http.StatusOK).Body
	fields := regexp.MustCompile(`("\w+"): ("?[\w-]+|\{)`).FindAllStringSubmatch(x.shown(page, "One job")[0], -1)
	require.NotEmpty(t, fields)
	for _, field := range fields {
		assert.Contains(t, stored, field[1]+":"+field[2])
	}

	x.write("hold", "")
	x.send(`{"_id":"receipt-7","order_id":"order-7"}`)
	leasetest.Eventually(t, "the next job runs", func() bool { return strings.Count(run.out.String(), "job begins") == 2 })
	x.start("fencerider dev revoke; rm hold").ends(0)
	run.says("LOST (target order-7, token 2)")
	x.stamped("receipt-7", `"fencing_token":3`)
}

func TestPageOfCeleryRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, harness.Python, "-c", "import kombu, celery")
	x := newTerminal(t)
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
	x.afterProduction()
	steps := x.shown("docs/celery.md", "Set it up")
	require.Len(t, steps, 4)
	names := strings.NewReplacer("queue: celery", "queue: "+x.Queue, "celery celery", x.Queue+" "+x.Queue, "-- celery", "-- python3 -m celery")
	x.write("results.py", x.read("deploy/examples/queue/results.py"))
	x.write("tasks.py", `import os, celery, results
app = celery.Celery('tasks')
app.conf.update(task_default_queue=os.environ['WORKER_QUEUE'], worker_concurrency=1)

@app.task
def fetch(url: str) -> None:
    results.ask('PUT', 'page', {'url': url})

`+strings.ReplaceAll(steps[0], "       ", ""))
	x.write("policy.yaml", names.Replace(steps[1]))

	run := x.start(names.Replace(steps[2] + steps[3]))
	run.says("user "+x.DB, "may read", "worker started")
	x.start(x.addresses() + `CELERY_BROKER_URL=$AMQP_URL python3 -c "import tasks; tasks.fetch.delay(url='https://example.com/a')"`).ends(0)

	x.stamped("page", "example.com")
}
