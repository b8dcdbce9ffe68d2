package manual

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	pageOfTransfers = "docs/jobs-with-two-keys.md"
	transferPolicy  = "deploy/examples/queue/transfer.yaml"
	transferWorker  = "deploy/examples/queue/transfer_worker.py"
)

// stallFunction lets the first worker that finds the file "stall-STEP" rename it to "stalled-NAME". That worker then waits until
// the file is gone.
const stallFunction = `import os, time

def stall(step: str) -> None:
    stalled = 'stalled-' + os.environ['WORKER_NAME']
    try:
        os.rename('stall-' + step, stalled)
    except FileNotFoundError:
        return
    while os.path.exists(stalled):
        time.sleep(0.05)

`

// transferSteps has the calls of the example before which a run can stall.
var transferSteps = []struct{ name, call string }{
	{name: "write", call: "ask('PUT'"},
	{name: "publish", call: "channel.basic_publish("},
	{name: "acknowledge", call: "channel.basic_ack("},
}

// bank runs the example of transfers, and knows what each account must hold.
type bank struct {
	*terminal
	// sidecars has the running sidecars, by the names of their workers.
	sidecars map[string]*script
	balances map[string]int
	// entries has the ids that each account must have stored, and whether their funds have sufficed.
	entries map[string]map[string]bool
	// lastNumber makes the names of jobs and workers unique.
	lastNumber int
}

// accountDocument is what the example stores.
type accountDocument struct {
	Balance int             `json:"balance"`
	Entries map[string]bool `json:"entries"`
}

func newBank(t *testing.T) *bank {
	t.Helper()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	x := newTerminal(t)
	x.write(transferPolicy, x.read(transferPolicy))
	return &bank{
		terminal: x,
		sidecars: map[string]*script{},
		balances: map[string]int{},
		entries:  map[string]map[string]bool{},
	}
}

// letWorkersStall adds a call of stall before each step of the example.
func (b *bank) letWorkersStall() {
	b.T.Helper()
	worker := b.read(transferWorker)
	for _, step := range transferSteps {
		require.Equal(b.T, 1, strings.Count(worker, step.call), step.call)
		worker = strings.Replace(worker, step.call, "stall('"+step.name+"'); "+step.call, 1)
	}
	b.write(transferWorker, stallFunction+worker)
}

func (b *bank) newName(prefix string) string {
	b.lastNumber++
	return fmt.Sprint(prefix, "-", b.lastNumber)
}

// startWorker runs the page's last command. The short TTL frees the keys of a killed sidecar sooner.
func (b *bank) startWorker() {
	b.T.Helper()
	name := b.newName("worker")
	lines := strings.Split(strings.TrimSpace(b.commandsUnder(pageOfTransfers, "Try it")), "\n")
	settings := "export FENCERIDER_TTL_DEFAULT=10s WORKER_NAME=" + name + "\n"
	b.sidecars[name] = b.start(b.addresses() + settings + "exec " + lines[len(lines)-1])
}

func (b *bank) expectEntry(account, id string, sufficed bool) {
	if b.entries[account] == nil {
		b.entries[account] = map[string]bool{}
	}
	b.entries[account][id] = sufficed
}

func (b *bank) deposit(account string, amount int) {
	b.T.Helper()
	id := b.newName("deposit")
	b.send(fmt.Sprintf(`{"id": %q, "account": %q, "amount": %d}`, id, account, amount))
	b.expectEntry(account, id, true)
	b.balances[account] += amount
}

// transfer sends a transfer. Its amount must be so small or so large that the order of the jobs does not decide about the funds.
func (b *bank) transfer(from, to string, amount int) {
	b.T.Helper()
	id := b.newName("transfer")
	b.send(fmt.Sprintf(`{"id": %q, "account": %q, "to": %q, "amount": %d}`, id, from, to, amount))
	suffices := amount <= b.balances[from]
	b.expectEntry(from, id, suffices)
	if suffices {
		b.expectEntry(to, id+":credit", true)
		b.balances[from] -= amount
		b.balances[to] += amount
	}
}

// stored reads an account from CouchDB. A missing one is empty.
func (b *bank) stored(account string) accountDocument {
	b.T.Helper()
	answer, err := b.Do(b.CouchURLWithoutAuth(), http.MethodGet, "/"+account, "")
	require.NoError(b.T, err)
	var document accountDocument
	require.NoError(b.T, json.Unmarshal([]byte(answer.Body), &document))
	return document
}

func (b *bank) awaitEntries() {
	b.T.Helper()
	for account, entries := range b.entries {
		leasetest.Eventually(b.T, account+" has all its entries", func() bool { return len(b.stored(account).Entries) >= len(entries) })
	}
}

// awaitStalledWorker returns the name of the worker that has stalled.
func (b *bank) awaitStalledWorker() (name string) {
	b.T.Helper()
	leasetest.Eventually(b.T, "a worker stalls", func() bool {
		for name = range b.sidecars {
			if _, err := os.Stat(filepath.Join(b.dir, "stalled-"+name)); err == nil {
				return true
			}
		}
		return false
	})
	return name
}

// revokeLeases takes all leases away, and lets a stalled worker go on.
func (b *bank) revokeLeases(stalled string) {
	b.T.Helper()
	b.start("fencerider dev revoke").expectExit(0, "revoked the lease of")
	require.NoError(b.T, os.Remove(filepath.Join(b.dir, "stalled-"+stalled)))
}

// killSidecar kills the sidecar of a stalled worker, which dies with it, and starts another pair.
func (b *bank) killSidecar(stalled string) {
	b.T.Helper()
	require.NoError(b.T, b.sidecars[stalled].cmd.Process.Kill())
	delete(b.sidecars, stalled)
	b.startWorker()
}

func TestTransferRunsAsPrinted(t *testing.T) {
	t.Parallel()
	b := newBank(t)

	b.start(b.addresses() + b.commandsUnder(pageOfTransfers, "Try it"))

	b.checkStamped("bob", `"balance":30`)
	b.checkStamped("alice", `"balance":70`)
}

func TestTransfersKeepAllSumsUnderRevocationsAndKilledSidecars(t *testing.T) {
	t.Parallel()
	const funds = 1000
	accounts := []string{"alice", "bob", "carol"}
	b := newBank(t)
	b.letWorkersStall()
	b.startWorker()
	b.startWorker()
	for _, account := range accounts {
		b.deposit(account, funds)
	}
	b.awaitEntries()

	for _, strike := range []func(stalled string){b.revokeLeases, b.killSidecar} {
		for _, step := range transferSteps {
			b.write("stall-"+step.name, "")
			b.transfer("alice", "bob", 1)
			b.transfer("bob", "alice", 4)
			b.transfer("bob", "carol", 16)
			b.transfer("carol", "carol", 64)
			b.transfer("carol", "alice", 10*funds)
			strike(b.awaitStalledWorker())
			b.awaitEntries()
		}
	}

	// The first round of deposits follows the retries of transfers. The next one follows the credits of those runs.
	for range 2 {
		for _, account := range accounts {
			b.deposit(account, 0)
		}
		b.awaitEntries()
	}

	for _, account := range accounts {
		want := accountDocument{Balance: b.balances[account], Entries: b.entries[account]}
		assert.Equal(t, want, b.stored(account), account)
	}
}
