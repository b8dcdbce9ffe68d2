package manual

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestReplicasOfASchedulerRunAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import celery, requests")
	x := newTerminal(t)
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
	ticks, err := x.Channel.Consume(x.Queue, "", true, false, false, false, nil)
	require.NoError(t, err)
	nextToken := func() int64 { return harness.Token(harness.Receive(t, "a tick", ticks)) }
	steps := x.codeBlocks("docs/leader-election.md", "Try two replicas")

	replicas := x.start(x.addresses() + steps[0] + "wait")
	assert.Equal(t, []int64{1, 1}, []int64{nextToken(), nextToken()}, "the first replica sends")

	x.start(x.addresses() + steps[1]).expectExit(0)
	replicas.waitForOutput("LOST (key scheduler, token 1)")
	leasetest.Eventually(t, "the other replica sends", func() bool { return nextToken() == 2 })
	assert.EqualValues(t, 2, nextToken(), "the first replica has stopped")
}
