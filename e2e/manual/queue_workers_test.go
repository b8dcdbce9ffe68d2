package manual

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestPageOfQueueWorkersRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminalOf(t, worldWithoutDatabase(t), harness.Built(t, "guarded"), ".")
	tryQueueExample(x, "docs/queue-workers.md")
}

// tryQueueExample types the steps of the page into one shell. Like a reader, it waits for the result of each step.
func tryQueueExample(x *terminal, page string) {
	t := x.T
	steps := x.shown(page, "Try it")
	require.Len(t, steps, 4)
	const pause = "until rm next 2>/dev/null; do sleep 0.1; done\n"

	run := x.start(x.addresses() + strings.Join(steps, pause) + "wait")
	leasetest.Eventually(t, "both workers consume", func() bool {
		queue, err := x.Channel.QueueDeclarePassive(x.Queue, true, false, false, false, nil)
		return err == nil && queue.Consumers == 2
	})

	x.write("next", "")
	run.says("released (target order-1, token 2)", "released (target order-2, token 2)")
	x.stamped("order-1", `"count":2`)
	x.stamped("order-2", `"count":2`)

	x.write("next", "")
	run.says("REFUSED", "lease_lost: an operator has revoked the lease", "which will run again")
	x.stamped("order-1", `"count":3`)
	x.stamped("order-2", `"count":3`)

	x.write("next", "")
	run.ends(0, `"count":3`)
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
	command := x.addresses() + x.shown("docs/queue-workers.md", "Results once")[0]
	send := func(id string) {
		job := amqp091.Publishing{MessageId: id, Body: []byte(`{"target_id":"order-1"}`)}
		require.NoError(t, x.Channel.PublishWithContext(t.Context(), "", x.Queue, false, false, job))
	}

	send("first")
	for _, call := range []string{"channel.basic_publish(", "channel.basic_ack("} {
		x.write(worker, strings.Replace(x.read(worker), call, "os._exit(9); "+call, 1))
		x.start(command).ends(9)
	}

	x.write(worker, x.read(worker))
	run := x.start(command)
	run.says("ack      queue")
	send("second")
	leasetest.Eventually(t, "both jobs are acknowledged", func() bool {
		return strings.Count(run.out.String(), "ack      queue") == 2
	})

	x.stamped("order-1", `"count":2`)
	assert.Equal(t, 2, x.Waiting(announcements))
}
