package operations

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// A pool lets its processes finish their jobs. Only a lost lease interrupts them.
func TestExecPassesSignalsToTheFirstProcessAlone(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const pool = `trap "echo usr1" USR1; trap 'touch $DONE; wait; exit' TERM
		(echo up; until [ -e $DONE ]; do sleep 0.05; done; echo finished) & while :; do sleep 0.05; done`
	s, out := w.StartExec("signalled", pool, nil, "DONE="+filepath.Join(t.TempDir(), "done"))
	s.WaitForOutput(out, "up")
	s.Signal(syscall.SIGUSR1)
	s.WaitForOutput(out, "usr1")
	s.Signal(syscall.SIGTERM)
	if s.WaitExitCode(); !strings.Contains(out.String(), "finished") {
		t.Errorf("the job was not finished:\n%s", out)
	}

	s, out = w.StartExec("lost", pool, nil, "DONE="+filepath.Join(t.TempDir(), "done"))
	s.WaitForOutput(out, "up")
	w.InvalidateLease(harness.Identity(t, "lost"), leaseclient.StateRevoked)
	if s.WaitExitCode(); strings.Contains(out.String(), "finished") {
		t.Errorf("the job went on without its lease:\n%s", out)
	}
}

// The process that is left has no environment, no open file, no parent and a session of its own.
func TestExecKillsOrphansOfAKilledExec(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "pid")
	first, out := w.StartExec("first", fmt.Sprintf(`(setsid env -i sh -c 'echo $$ > %[1]s; exec sleep 120' <&- >/dev/null 2>&1 &)
		until [ -s %[1]s ]; do sleep 0.05; done; echo up; exec sleep 120`, file), nil)
	first.WaitForOutput(out, "up")
	sockets := "FENCERIDER_SOCKET_DIR=" + filepath.Join(first.Dir, "s")
	if beside, _ := w.StartExec("beside", "true", nil, sockets); beside.WaitExitCode() == 0 || !alive(t, file) {
		t.Fatal("an exec on the sockets of a running one has started, or has killed a process of it")
	}
	first.Signal(syscall.SIGKILL)
	<-first.Exited
	if other, _ := w.StartExec("other", "true", nil); other.WaitExitCode() != 0 || !alive(t, file) {
		t.Fatal("an exec on other sockets has failed, or has killed the process")
	}
	pid, err := os.ReadFile(file)
	require.NoError(t, err)
	next, out := w.StartExec("next", fmt.Sprintf(`! grep -s sleep /proc/%s/cmdline`, strings.TrimSpace(string(pid))), nil, sockets)
	if next.WaitExitCode() != 0 {
		t.Errorf("the next command has started beside the process: %s", out)
	}
}
