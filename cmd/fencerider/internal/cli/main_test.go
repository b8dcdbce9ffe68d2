package cli

import (
	"context"
	"os"
	osexec "os/exec"
	"os/signal"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// asHangupTarget is set in the environment of a test binary that is to call hangUpRepeatedly.
const asHangupTarget = "TEST_BINARY_HANGS_ITSELF_UP"

// hangUpRepeatedly sends SIGHUP to this process until the first one has been handled, and then
// 1,000 more times.
func hangUpRepeatedly() {
	var stopped atomic.Bool
	interruptOnHangup(func() { stopped.Store(true) }, make(chan os.Signal, 1))
	for !stopped.Load() {
		_ = syscall.Kill(os.Getpid(), syscall.SIGHUP)
	}
	for range 1000 {
		_ = syscall.Kill(os.Getpid(), syscall.SIGHUP)
	}
}

// The test needs many processes, because a hangup rarely arrives just as the first one is handled.
func TestFurtherHangupsDoNotKillACommand(t *testing.T) {
	// Under nohup, the processes would otherwise inherit an ignored SIGHUP.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for range 50 {
		cmd := osexec.CommandContext(ctx, os.Args[0])
		cmd.Env = []string{asHangupTarget + "=1", "GORACE=atexit_sleep_ms=0"}
		require.NoError(t, cmd.Run())
	}
}
