package manual

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// embeddedLine is what dev says when it uses its embedded store.
const embeddedLine = "valkey-server was not found"

// hideValkey leaves the terminal every program but valkey-server. restore gives that back.
func (x *terminal) hideValkey() (restore func()) {
	x.T.Helper()
	bin := filepath.Join(x.dir, "bin")
	for _, dir := range append([]string{"/usr/bin"}, filepath.SplitList(os.Getenv("PATH"))...) {
		programs, _ := os.ReadDir(dir)
		for _, p := range programs {
			if p.Name() != "valkey-server" {
				_ = os.Symlink(filepath.Join(dir, p.Name()), filepath.Join(bin, p.Name())) // the first of a name stays
			}
		}
	}
	before := x.env
	x.env = append(slices.Clone(x.env), "PATH="+bin)
	return func() { x.env = before }
}

// counter starts a run whose worker rewrites the document "d" with a count, and then runs a command.
func (x *terminal) counter(count int, then string) *script {
	const worker = `rev=$(curl -sI $COUCHDB_URL/%[1]s/d | tr -d '"\r' | sed -n 's/^etag: //Ip')
curl -sS -X PUT "$COUCHDB_URL/%[1]s/d${rev:+?rev=$rev}" -d '{"count":%[2]d}'
%[3]s`
	name := fmt.Sprintf("worker%d.sh", count)
	x.write(name, fmt.Sprintf(worker, x.DB, count, then))
	return x.start(x.addresses() + "exec fencerider dev -- sh " + name)
}

func (x *terminal) storeSocket() string { return filepath.Join(x.dir, "fencerider", "valkey.sock") }

// killStore kills the private store, and waits until its socket refuses connections.
func (x *terminal) killStore() {
	x.T.Helper()
	pid, err := strconv.Atoi(x.read(filepath.Join(x.dir, "fencerider", "valkey.pid")))
	require.NoError(x.T, err)
	require.NoError(x.T, syscall.Kill(pid, syscall.SIGKILL))
	leasetest.Eventually(x.T, "the store is gone", func() bool {
		c, err := net.Dial("unix", x.storeSocket())
		if err == nil {
			_ = c.Close()
		}
		return err != nil
	})
}

func TestEmbeddedStoreRunsTryItAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminalOf(t, worldWithoutDatabase(t), harness.Binary(t, "guarded"), ".")
	x.hideValkey()
	tryQueueExample(x, "README.md", x.addresses())
	assert.NoDirExists(t, filepath.Join(x.dir, "fencerider", "appendonlydir"), "valkey-server has run")
}

func TestEmbeddedStoreIsSharedAndOutlivesItsFirstRun(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.hideValkey()
	first := x.counter(1, "sleep 600")
	first.waitForOutput(embeddedLine, `"ok":true`)
	second := x.counter(2, "sleep 600")
	second.waitForOutput(embeddedLine, "dev revoke")
	x.start("fencerider why default").waitForOutput("token 1")
	assert.Equal(t, uint64(1), x.DocumentToken("d"), "the second run has not waited")

	first.stop()
	second.waitForOutput(`"ok":true`)
	assert.Equal(t, uint64(2), x.DocumentToken("d"))

	production := fmt.Sprintf("FENCERIDER_COUCHDB_URL=%s FENCERIDER_VALKEY_URL=unix://%s fencerider init", x.Couch, x.storeSocket())
	x.start(production).expectExit(3, "appendonly off")

	x.start("fencerider dev revoke").expectExit(0, "revoked the lease of default")
	second.expectExit(5, "LOST")
	assert.NoFileExists(t, x.storeSocket(), "the store outlives the last run")
}

func TestEmbeddedStoreLetsLaterRunsWriteTheSameDocument(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	count := 0
	write := func(when, then string) *script {
		count++
		run := x.counter(count, then)
		run.waitForOutput("}\n")
		require.Contains(t, run.out.String(), `"ok":true`, when)
		require.Equal(t, uint64(count), x.DocumentToken("d"), when)
		return run
	}

	write("with valkey-server", "").expectExit(0)
	write("with valkey-server again", "").expectExit(0)
	restore := x.hideValkey()
	write("with the embedded store", "").expectExit(0, embeddedLine)
	killed := write("after a run that has exited", "while kill -0 $PPID; do sleep 0.1; done")

	require.NoError(t, killed.cmd.Process.Kill())
	x.killStore()
	write("after kill -9 of the run and its store", "").expectExit(0)

	restore()
	last := write("with the old data of valkey-server", "")
	last.expectExit(0)
	assert.NotContains(t, last.out.String(), embeddedLine)
}

func TestEmbeddedStoreTakesLargeWrites(t *testing.T) {
	t.Parallel()
	// The race detector makes the embedded store's Lua ten times slower, so that this bulk would exceed the store's timeouts.
	x := newTerminalOf(t, harness.NewWorld(t), harness.Binary(t, "plain"), ".")
	x.hideValkey()
	const documents, largeBytes = 2000, 900_000
	var docs []string
	for i := range documents {
		docs = append(docs, fmt.Sprintf(`{"_id":"%d"}`, i))
	}
	docs = append(docs, `{"_id":"large","text":"`+strings.Repeat("é", largeBytes/2)+`"}`)
	x.write("bulk.json", `{"docs":[`+strings.Join(docs, ",")+`]}`)

	x.start(x.addresses()+`fencerider dev --target größe -- sh -c 'curl -fsS -o /dev/null -H Content-Type:application/json $COUCHDB_URL/`+
		x.DB+`/_bulk_docs -d @bulk.json' 2>&1 | grep -v ' write '`).expectExit(0, embeddedLine, "released")
	assert.Equal(t, uint64(1), x.DocumentToken("large"))
	assert.Equal(t, uint64(1), x.DocumentToken(strconv.Itoa(documents-1)))
}
