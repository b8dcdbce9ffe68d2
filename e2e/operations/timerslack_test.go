package operations

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// Only root can read the slack of another process.
func TestWorkerInheritsNoTimerSlack(t *testing.T) {
	t.Parallel()
	own, err := os.ReadFile("/proc/self/timerslack_ns")
	require.NoError(t, err)
	w := harness.NewWorld(t)
	out := &harness.Output{}
	// The thread that starts the worker gets its original slack back, and that can be any thread, including the main
	// one. So the script reads every thread of the sidecar, and reports the second-lowest slack.
	const script = `
		sidecar=$(for thread in $(ls /proc/$PPID/task); do cat /proc/$thread/timerslack_ns; done | sort -n | sed -n 2p)
		echo "worker $(cat /proc/self/timerslack_ns), sidecar $sidecar."`

	s := w.StartWith("static", out, []string{"exec", "--", "sh", "-c", script}, "FENCERIDER_LEASE_TARGET_ID=target")

	s.WaitForOutput(out, fmt.Sprintf("worker %s, sidecar 1000000.", strings.TrimSpace(string(own))))
}

func TestSidecarStartsWithoutRoomForASignal(t *testing.T) {
	t.Parallel()
	prlimit, err := exec.LookPath("prlimit")
	require.NoError(t, err)
	s := harness.NewWorld(t).Prepare("static", io.Discard, []string{"run"}, "FENCERIDER_LEASE_TARGET_ID=target")
	s.Cmd.Args = []string{prlimit, "--sigpending=0", s.Cmd.Path, "run"}
	s.Cmd.Path = prlimit

	s.Launch()

	s.WaitReady()
}
