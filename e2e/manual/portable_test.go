package manual

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// portableTerminal has the code of macOS, and no valkey-server.
func portableTerminal(t *testing.T, w *harness.World) *terminal {
	t.Helper()
	x := newTerminalOf(t, w, harness.Binary(t, "portable"), ".")
	x.hideValkey()
	return x
}

func TestPortableBuildRunsTryItAsPrinted(t *testing.T) {
	t.Parallel()
	x := portableTerminal(t, worldWithoutDatabase(t))
	tryQueueExample(x, "README.md", x.addresses())
}

func TestPortableBuildStopsTheWholeGroupOfAWorker(t *testing.T) {
	t.Parallel()
	x := portableTerminal(t, harness.NewWorld(t))
	// The child ignores SIGTERM, and keeps the pipe open for as long as it lives.
	pipe := filepath.Join(x.dir, "alive")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	alive, err := os.OpenFile(pipe, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	require.NoError(t, err)
	defer func() { _ = alive.Close() }()
	run := x.counter(1, `(trap '' TERM; echo child runs >&2; exec sleep 3600) >alive & wait`)
	run.waitForOutput(`"ok":true`, "child runs")

	x.start("fencerider why default").expectExit(0, "is held by")
	x.start("fencerider dev revoke").expectExit(0, "revoked the lease of default")
	run.expectExit(5, "LOST")
	closed := make(chan error, 1)
	go func() {
		_, err := io.ReadAll(alive)
		closed <- err
	}()
	require.NoError(t, harness.Receive(t, "the worker's child exits", closed))
}

func TestPortableBuildIsNotForProduction(t *testing.T) {
	t.Parallel()
	x := portableTerminal(t, harness.NewWorld(t))
	x.start(x.production()).expectExit(0)
	for _, command := range []string{"run", "exec --target t -- true", "follow -- true"} {
		x.start(fmt.Sprintf("fencerider --env-file fencerider.env %s", command)).expectExit(2, "requires Linux")
	}
}
