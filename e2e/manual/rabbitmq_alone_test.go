package manual

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// commandsUnder returns the commands below some headings of a page, without their indentation.
func (x *terminal) commandsUnder(page string, headings ...string) string {
	x.T.Helper()
	var blocks []string
	for _, heading := range headings {
		blocks = append(blocks, x.codeBlocks(page, heading)...)
	}
	return regexp.MustCompile(`(?m)^    `).ReplaceAllString(strings.Join(blocks, ""), "")
}

func TestPageOfRabbitMQAloneRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "/usr/bin/python3", "-c", "import pika, psycopg2")
	x, database, valkey := newSite(newTerminal(t), "."), harness.Postgres(t), emptyValkey(t, "secret")
	t.Cleanup(func() {
		if log, err := os.ReadFile(x.dir + "/fencerider/workers.log"); err == nil && t.Failed() {
			t.Logf("%s", log)
		}
	})
	x.useServers(valkey, "amqp://guest:guest@localhost:5672", strings.TrimSuffix(x.AMQP.String(), "/"),
		"postgresql://localhost/shop", database, "fencerider setup .", "fencerider setup ."+passwordFiles)
	// The page's two runs of dev must not share one address.
	x.env = append(x.env, "FENCERIDER_ADMIN_LISTEN=127.0.0.1:0")

	production := strings.Replace(x.commandsUnder(sqlPage, "Run in production"), "kill $!", "until [ -e ../restored ]; do sleep 0.2; done; kill $!", 1)
	query := func(sql string) string { return harness.MustRun(t, exec.Command("psql", database, "-XAtc", sql)) }
	// jobChangesTheRow needs a token above the row's.
	jobChangesTheRow := func() {
		const token = "SELECT token FROM orders WHERE id = 'order-1'"
		before := query(token)
		x.send(`{"order_id": "order-1"}`)
		leasetest.Eventually(t, "a job changes the row with token "+before, func() bool { return query(token) != before })
	}

	run := x.start(x.commandsUnder(sqlPage, "Run a first job", "See a late write change nothing") + production + "wait")
	run.waitForOutput("a ends order-1, rows changed: 1", "b ends order-1, rows changed: 1")
	run.waitForOutput("b ends order-2, rows changed: 1", "a ends order-2, rows changed: 0")
	run.waitForOutput("user "+x.user, "user "+x.user+": may read", " 0 failed")
	run.waitForOutput("c ends order-1, rows changed: 1")

	// The backup lacks a restart and some jobs. Nobody runs recover.
	restore := valkey.backup()
	for range 3 {
		jobChangesTheRow()
	}
	restore()
	jobChangesTheRow()
	x.write("restored", "")
	run.expectExit(0)

	assert.NotContains(t, x.read(x.dir+"/fencerider/workers.log"), "c ends order-1, rows changed: 0")
	rows := query("SELECT id, packed_by FROM orders ORDER BY id")
	assert.Equal(t, []string{"order-1|c", "order-2|b"}, strings.Fields(rows))
}
