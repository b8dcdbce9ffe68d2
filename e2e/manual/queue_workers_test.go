package manual

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestTryItRunsAsPrinted starts from the first lines of the quick start. `make test-bare` runs it again after the demo, with the
// demo's last line in their place, and with the names that are printed.
func TestTryItRunsAsPrinted(t *testing.T) {
	t.Parallel()
	w := worldWithoutDatabase(t)
	if line := os.Getenv("FENCERIDER_TEST_DEMO_LINE"); line != "" {
		w.DB, w.Queue = "results", "jobs"
		x := newTerminalOf(t, w, os.DevNull, ".") // the line must bring the binary, too
		tryQueueExample(x, "README.md", line+"\n")
		return
	}
	x := newTerminalOf(t, w, harness.Binary(t, "guarded"), ".")
	tryQueueExample(x, "README.md", x.addresses())
}

// tryQueueExample types the first lines and the steps of "Try it" into one shell. Like a reader, it waits for the result of each step.
func tryQueueExample(x *terminal, readme, firstLines string) {
	t := x.T
	steps := x.codeBlocks(readme, "Try it")
	require.Len(t, steps, 4)
	const pause = "until rm next 2>/dev/null; do sleep 0.1; done\n"

	run := x.start(firstLines + strings.Join(steps, pause) + "wait")
	leasetest.Eventually(t, "both workers consume", func() bool {
		queue, err := x.Channel.QueueDeclarePassive(x.Queue, true, false, false, false, nil)
		return err == nil && queue.Consumers == 2
	})

	x.write("next", "")
	run.waitForOutput("released (key order-7, token 2)", "released (key order-8, token 2)")
	x.checkStamped("order-7", `"count":2`)
	x.checkStamped("order-8", `"count":2`)

	x.write("next", "")
	run.waitForOutput("REFUSED", "lease_lost: an operator has revoked the lease", "which will run again")
	x.checkStamped("order-7", `"count":3`)
	x.checkStamped("order-8", `"count":3`)

	x.write("next", "")
	run.expectExit(0, `"count":3`)
	assert.NotContains(t, run.out.String(), "Traceback")
}

// TestExampleOfResultsOnce lets the worker crash before its publish, and then before its acknowledgement.
func TestExampleOfResultsOnce(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	announcements := x.Queue + ".counted"
	t.Cleanup(func() { _, _ = x.Channel.QueueDelete(announcements, false, false, false) })
	const policy, worker = "deploy/examples/queue/once.yaml", "deploy/examples/queue/once_worker.py"
	x.write(policy, x.read(policy))
	send, dev, _ := strings.Cut(x.commandsUnder("docs/idempotent-jobs.md", "Try it"), "\n")
	command := x.addresses() + dev

	x.start(x.addresses() + send).expectExit(0)
	for _, call := range []string{"channel.basic_publish(", "channel.basic_ack("} {
		x.write(worker, strings.Replace(x.read(worker), call, "os._exit(9); "+call, 1))
		x.start(command).expectExit(9)
	}

	x.write(worker, x.read(worker))
	run := x.start(command)
	acknowledged := func(jobs int) {
		leasetest.Eventually(t, "the jobs are acknowledged", func() bool { return strings.Count(run.out.String(), "ack      queue") == jobs })
	}
	acknowledged(2)
	x.checkStamped("counter-1", `"count":1`)
	assert.Equal(t, 1, x.QueueDepth(announcements))

	x.start(x.addresses() + strings.Replace(send, "job-1 job-1", "job-2", 1)).expectExit(0)
	acknowledged(3)

	x.checkStamped("counter-1", `"count":2`)
	assert.Equal(t, 2, x.QueueDepth(announcements))
}
