package manual

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestFollowersOfAChangesFeedRunAsPrinted(t *testing.T) {
	t.Parallel()
	const page = "docs/leader-election.md"
	x := newTerminal(t)
	require.Contains(t, x.read(page), x.read("deploy/examples/follower/policy.yaml"))
	steps := x.codeBlocks(page, "Try a takeover")

	followers := x.start(x.addresses() + steps[0] + "wait")
	followers.waitForOutput("has billed order-1")

	x.start(x.addresses() + steps[1]).expectExit(0)
	followers.waitForOutput("LOST (key invoices, token 1)", "has billed order-2")

	x.checkStamped("invoice-order-1", `"fencing_token":1`)
	x.checkStamped("invoice-order-2", `"fencing_token":2`)
	assert.Equal(t, 1, strings.Count(followers.out.String(), "has billed order-1"), "the standby starts at the checkpoint")
}

func TestRelayOfAnOutboxRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	events, blocks := x.announcements(), x.codeBlocks("docs/leader-election.md", "An outbox relay")
	x.write("relay.yaml", blocks[0])
	x.write("policy.yaml", x.examplePolicyWith(blocks[1]))
	x.write("relay", `amqp-publish -u "$AMQP_URL" -e amq.topic -r $WORKER_QUEUE.done -b shipped
		curl -sf $COUCHDB_URL/results/order-7 | sed 's/"sent":false/"sent":true/' | curl -sf -X PUT $COUCHDB_URL/results/order-7 -d @-`)
	x.start(storingWorker + x.addresses() + "fencerider dev --policy policy.yaml -- ./worker")
	x.send(`{"_id":"order-7","order_id":"order-7","sent":false}`)
	x.checkStamped("order-7", `"sent":false`)

	x.start(x.addresses() + "fencerider dev --target relay --policy relay.yaml -- sh -e relay").expectExit(0)
	assert.Positive(t, harness.Token(harness.Receive(t, "the event", events)))
	x.checkStamped("order-7", `"sent":true`)

	revision := x.Direct(http.MethodGet, "/order-7", "", http.StatusOK).JSON()["_rev"]
	x.send(fmt.Sprintf(`{"_id":"order-7","_rev":%q,"order_id":"order-7","paid":true}`, revision))
	x.checkStamped("order-7", `"paid":true`)
}

func TestPolicySuggestedUnderAFixedKeyRefusesTheLateWrite(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	const put = "curl -s -X PUT -d {} $COUCHDB_URL/results/"
	dev := x.addresses() + "fencerider dev --target '{any:a feed}' --grace 5m "
	x.start(dev + "--observe -- sh -c '" + put + "_local/a; " + put + "a'; fencerider policy suggest >policy.yaml").expectExit(0)

	// The worker makes its last write when it hears that its lease is lost.
	x.write("worker", "trap '"+put+"late; exit' TERM\n"+put+"_local/b\n"+put+"b\necho waits\nwhile :; do sleep 0.1; done")
	run := x.start(dev + "--policy policy.yaml -- sh worker")
	run.waitForOutput("waits\n")
	x.start("fencerider dev revoke").expectExit(0)
	run.expectExit(5)

	x.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	x.Direct(http.MethodGet, "/_local/b", "", http.StatusOK)
	x.checkStamped("b", `"fencing_token":2`)
	run.waitForOutput("lease_lost")
	assert.NotContains(t, run.out.String(), "a different lease")
}
