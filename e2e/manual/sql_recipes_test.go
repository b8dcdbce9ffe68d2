package manual

import (
	"fmt"
	"os"
	"os/exec"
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

const (
	sqlPage      = "docs/sql-databases.md"
	djangoWorker = harness.Python + " -m celery -A shop worker -c 1 -l info --without-mingle --without-gossip --without-heartbeat"
)

// shop is a terminal that has both workers of the page on SQL databases, and their table.
type shop struct {
	*terminal
	database string
}

func newShop(t *testing.T) shop {
	t.Helper()
	leasetest.RequireTool(t, harness.Python, "-c", "import celery, django, pika, psycopg2")
	x := shop{newTerminal(t), harness.Postgres(t)}
	x.query("CREATE TABLE orders (id text, token bigint, packed int DEFAULT 0, packed_by text)")
	x.write("recipe.py", fencedBlock(t, sqlPage, "Celery and Django", "python"))
	x.write("shop.py", x.read("e2e/testdata/libraries/django_worker.py"))
	worker := regexp.MustCompile(`(?s)cat >worker.py <<'EOF'\n(.*?\n)EOF\n`).FindStringSubmatch(x.commandsUnder(sqlPage, "Run a first job"))
	require.NotNil(t, worker)
	x.write("worker.py", strings.Replace(worker[1], "'jobs'", "'"+x.Queue+"'", 1))
	x.env = append(x.env, "AMQP_URL="+x.AMQP.String(), "DATABASE_URL="+x.database, "PYTHONPATH=leaseclient/python",
		"FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LEND_WAIT=1s")
	return x
}

// installNodeWorker saves the page's Node worker beside its packages, and returns its command.
func (x shop) installNodeWorker() string {
	x.T.Helper()
	modules := filepath.Join(harness.NpmInstall(x.T, "e2e/testdata/clients"), "node_modules")
	require.NoError(x.T, os.Symlink(modules, filepath.Join(x.dir, "node_modules")))
	x.write("worker.mjs", strings.Replace(fencedBlock(x.T, sqlPage, "The same worker in Node", "js"), "'jobs'", "'"+x.Queue+"'", 1))
	return "node worker.mjs"
}

func (x shop) query(sql string) string {
	x.T.Helper()
	return strings.TrimSpace(harness.MustRun(x.T, exec.Command("psql", x.database, "-XAtc", sql)))
}

func (x shop) becomes(sql, want string) {
	x.T.Helper()
	leasetest.Eventually(x.T, sql+" gives "+want, func() bool { return x.query(sql) == want })
}

// dev runs a worker under a policy with the given key. command has the flags of dev and the worker.
func (x shop) dev(key, command string) *script {
	x.T.Helper()
	x.write("policy.yaml", "version: 2\nrabbit: {unmatched: pass, acks: [{queue: jobs, key: "+key+"}]}")
	return x.start("exec fencerider dev --policy policy.yaml " + command)
}

func (x shop) sendJob(order string) { x.send(fmt.Sprintf(`{"order_id": %q}`, order)) }

func (x shop) sendTask(order string) {
	x.T.Helper()
	require.NoError(x.T, x.Channel.Publish("", x.Queue, false, false, amqp091.Publishing{
		ContentType: "application/json", ContentEncoding: "utf-8", Body: fmt.Appendf(nil, `[[],{"order_id":%q},{}]`, order),
		Headers: amqp091.Table{"task": "shop.pack", "id": "task-" + order},
	}))
}

func TestSQLRecipesWriteWithoutATokenOnlyInObserveMode(t *testing.T) {
	t.Parallel()
	for name, recipe := range map[string]struct {
		worker func(shop) string
		send   func(shop, string)
	}{
		"pika":   {func(shop) string { return harness.Python + " worker.py a" }, shop.sendJob},
		"Celery": {func(shop) string { return djangoWorker }, shop.sendTask},
		"Node":   {shop.installNodeWorker, shop.sendJob},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newShop(t)
			queues := harness.NewDeadLetters(t, x.World, nil)
			x.query("INSERT INTO orders VALUES ('misspelled', 7), ('observed', 7)")
			const written = "SELECT id, token FROM orders WHERE packed > 0 OR packed_by IS NOT NULL"

			command := recipe.worker(x)
			worker := x.dev("ordr_id", "-- "+command)
			recipe.send(x, "misspelled")
			recipe.send(x, "misspelled")
			queues.WaitForDepth(queues.Dead, 2)
			assert.Empty(t, x.query(written))
			worker.stop()

			x.dev("order_id", "--observe -- "+command)
			recipe.send(x, "observed")
			x.becomes(written, "observed|7")
			queues.WaitForDepth(queues.Dead, 2)
		})
	}
}
