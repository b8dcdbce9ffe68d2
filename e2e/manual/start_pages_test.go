package manual

import (
	"fmt"
	"net/http"
	"os/exec"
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

func TestPageOfInstallBuildsTheBinary(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	commands := strings.ReplaceAll(x.firstExample("docs/install.md"), "~", x.dir)
	install := exec.Command("bash", "-ec", commands)
	install.Env = x.env

	assert.Contains(t, harness.MustRun(t, install), "fencerider ")
}

func TestPageOfAFixedKeyRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.send(`{"target_id":"order-1"}`)

	x.start(pikaWorker + x.production() + x.firstExample("docs/leader-election.md")).waitForOutput(`"target_id":"target-1"`)

	x.checkStamped("order-1", `"count":1`)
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
	steps := strings.Split(x.codeBlocks("docs/writing-a-policy.md", "Let the sidecar suggest a policy")[0], "\n")
	for n := 1; n <= 3; n++ {
		x.sendOrder(n)
	}

	observer := x.start(storingWorker + x.addresses() + steps[0])
	observer.waitForOutput(`"id":"invoice-3"`)
	observer.stop()
	x.start(steps[1]).expectExit(0)
	x.sendOrder(7)

	x.start(x.addresses() + steps[2]).waitForOutput("released (key order-7")
	x.checkStamped("invoice-7", "order-7")
}

func TestPageOfHowItWorksRunsAsPrinted(t *testing.T) {
	t.Parallel()
	const page, dev = "docs/concepts.md", "fencerider dev --policy " + examplePolicy + " -- ./worker"
	x := newTerminal(t)
	run := x.start(storingWorker + x.addresses() + dev)

	x.sendOrder(7)
	run.waitForOutput("released (key order-7, token 1)")
	stored := x.Direct(http.MethodGet, "/invoice-7", "", http.StatusOK).Body
	fields := regexp.MustCompile(`("\w+"): ("?[\w-]+|\{)`).FindAllStringSubmatch(x.codeBlocks(page, "One job")[0], -1)
	require.NotEmpty(t, fields)
	for _, field := range fields {
		assert.Contains(t, stored, field[1]+":"+field[2])
	}

	x.write("hold", "")
	x.send(`{"_id":"receipt-7","order_id":"order-7"}`)
	leasetest.Eventually(t, "the next job runs", func() bool { return strings.Count(run.out.String(), "job begins") == 2 })
	x.start("fencerider dev revoke; rm hold").expectExit(0)
	run.waitForOutput("LOST (key order-7, token 2)")
	x.checkStamped("receipt-7", `"fencing_token":3`)
}

func TestRuleForAPositionalArgumentWorksAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.write("policy.yaml", "version: 2\nrabbit:\n"+x.codeBlocks("docs/celery.md", "How the sidecar finds a task's key")[0])

	for _, body := range []string{`[["order-7"], {}, {}]`, `[[], {"order_id": "order-7"}, {}]`} {
		x.start("fencerider policy explain --policy policy.yaml --delivery celery --body '"+body+"'").expectExit(0, `"order-7"`, "yields")
	}
}
