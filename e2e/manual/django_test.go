package manual

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestRecipeForDjangoCancelsItsStatementAndChecksItsToken(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import celery, django, psycopg2")
	x, database := newTerminal(t), harness.Postgres(t)
	query := func(sql string) string {
		return strings.TrimSpace(harness.MustRun(t, exec.Command("psql", database, "-XAtc", sql)))
	}
	becomes := func(sql, want string) {
		leasetest.Eventually(t, sql+" gives "+want, func() bool { return query(sql) == want })
	}
	// No header names the parameters, so a call by position gets no lease.
	const byKeyword, byPosition = `[[],{"order_id":%q},{}]`, `[[%q],{},{}]`
	pack := func(order, arguments string) {
		require.NoError(t, x.Channel.Publish("", x.Queue, false, false, amqp091.Publishing{
			ContentType: "application/json", ContentEncoding: "utf-8", Body: fmt.Appendf(nil, arguments, order),
			Headers: amqp091.Table{"task": "shop.pack", "id": "task-" + order},
		}))
	}
	query(`CREATE TABLE orders (id text, token bigint, packed int DEFAULT 0);
		INSERT INTO orders VALUES ('slow', 0), ('unleased', 0), ('overtaken', 9000000000000000000)`)
	x.write("recipe.py", fencedBlock(t, "docs/sql-databases.md", "Celery and Django", "python"))
	x.write("shop.py", x.read("e2e/testdata/libraries/django_worker.py"))
	x.write("policy.yaml", `version: 2
rabbit: {unmatched: pass, acks: [{queue: jobs, key: order_id}]}`)
	x.write("slow", "")
	x.env = append(x.env, "AMQP_URL="+x.AMQP.String(), "DATABASE_URL="+database, "PYTHONPATH=leaseclient/python",
		"FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LEND_WAIT=1s")
	worker := x.start("exec fencerider dev --policy policy.yaml -- " + harness.Python +
		" -m celery -A shop worker -c 1 -l info --without-mingle --without-gossip --without-heartbeat")

	pack("slow", byKeyword)
	const sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
	becomes(sleepers, "1")
	x.start("fencerider dev revoke").expectExit(0)

	becomes(sleepers, "0")
	worker.waitForOutput("the statement of 3600 s has ended", "shop.pack[task-slow] succeeded")
	assert.Equal(t, "1", query("SELECT packed FROM orders WHERE id = 'slow'"))

	pack("overtaken", byKeyword)
	worker.waitForOutput("shop.pack[task-overtaken] succeeded")
	assert.Equal(t, "0", query("SELECT packed FROM orders WHERE id = 'overtaken'"))

	pack("unleased", byPosition)
	becomes("SELECT packed FROM orders WHERE id = 'unleased'", "1")
}
