package cli

import (
	"os"
	osexec "os/exec"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// asHangupTarget is set in the environment of a test binary that is to call hangUpRepeatedly.
const asHangupTarget = "TEST_BINARY_HANGS_ITSELF_UP"

// hangUpRepeatedly sends SIGHUP to this process until the first one has been handled.
func hangUpRepeatedly() {
	var stopped atomic.Bool
	interruptOnHangup(func() { stopped.Store(true) }, make(chan os.Signal, 1))
	for !stopped.Load() {
		_ = syscall.Kill(os.Getpid(), syscall.SIGHUP)
	}
}

// The runtime handles signals differently while it changes their disposition, so the test needs
// many processes to hit that moment.
func TestFurtherHangupsDoNotKillACommand(t *testing.T) {
	for range 50 {
		cmd := osexec.CommandContext(t.Context(), os.Args[0])
		cmd.Env = []string{asHangupTarget + "=1", "GORACE=atexit_sleep_ms=0"}
		require.NoError(t, cmd.Run())
	}
}
