package manual

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestRecipeForDjangoCancelsItsStatementAndChecksItsToken(t *testing.T) {
	t.Parallel()
	x := newShop(t)
	x.query("INSERT INTO orders VALUES ('slow', 0), ('tested', 7), ('overtaken', 9000000000000000000)")
	x.write("slow", "")
	worker := x.dev("order_id", "-- "+djangoWorker)

	x.sendTask("slow")
	const sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
	x.becomes(sleepers, "1")
	x.start("fencerider dev revoke").expectExit(0)

	x.becomes(sleepers, "0")
	worker.waitForOutput("the statement of 3600 s has ended", "shop.pack[task-slow] succeeded")
	assert.Equal(t, "1", x.query("SELECT packed FROM orders WHERE id = 'slow'"))

	x.sendTask("overtaken")
	worker.waitForOutput("shop.pack[task-overtaken] succeeded")
	assert.Equal(t, "0", x.query("SELECT packed FROM orders WHERE id = 'overtaken'"))

	// A unit test calls the task directly or eagerly.
	x.start(harness.Python + ` -c 'import shop; pack = shop.app.tasks["shop.pack"]; pack("tested"); pack.apply(["tested"]).get()'`).expectExit(0)
	assert.Equal(t, "2|7", x.query("SELECT packed, token FROM orders WHERE id = 'tested'"))
}
