package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/starintel/fencerider/leaseclient"
)

// A pool lets its processes finish their jobs. Only a lost lease interrupts them.
func TestExecPassesSignalsToTheFirstProcessAlone(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	const pool = `trap "echo usr1" USR1; trap 'touch $DONE; wait; exit' TERM
		(echo up; until [ -e $DONE ]; do sleep 0.05; done; echo finished) & while :; do sleep 0.05; done`
	s, out := w.execs("signalled", pool, nil, "DONE="+filepath.Join(t.TempDir(), "done"))
	s.says(out, "up")
	s.signal(syscall.SIGUSR1)
	s.says(out, "usr1")
	s.signal(syscall.SIGTERM)
	if s.status(); !strings.Contains(out.String(), "finished") {
		t.Errorf("the job was not finished:\n%s", out)
	}

	s, out = w.execs("lost", pool, nil, "DONE="+filepath.Join(t.TempDir(), "done"))
	s.says(out, "up")
	w.take(target(t, "lost"), leaseclient.StateRevoked)
	if s.status(); strings.Contains(out.String(), "finished") {
		t.Errorf("the job went on without its lease:\n%s", out)
	}
}

// The process that is left has no environment, no open file, no parent and a session of its own.
func TestExecKillsWhatAKilledExecHasLeft(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	file := filepath.Join(t.TempDir(), "pid")
	first, out := w.execs("first", fmt.Sprintf(`(setsid env -i sh -c 'echo $$ > %[1]s; exec sleep 120' <&- >/dev/null 2>&1 &)
		until [ -s %[1]s ]; do sleep 0.05; done; echo up; exec sleep 120`, file), nil)
	first.says(out, "up")
	sockets := "FENCERIDER_SOCKET_DIR=" + filepath.Join(first.dir, "s")
	if beside, _ := w.execs("beside", "true", nil, sockets); beside.status() == 0 || !alive(t, file) {
		t.Fatal("an exec on the sockets of a running one has started, or has killed a process of it")
	}
	first.signal(syscall.SIGKILL)
	<-first.exited
	if other, _ := w.execs("other", "true", nil); other.status() != 0 || !alive(t, file) {
		t.Fatal("an exec on other sockets has failed, or has killed the process")
	}
	pid, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	next, out := w.execs("next", fmt.Sprintf(`! grep -s sleep /proc/%s/cmdline`, strings.TrimSpace(string(pid))), nil, sockets)
	if next.status() != 0 {
		t.Errorf("the next command has started beside the process: %s", out)
	}
}
