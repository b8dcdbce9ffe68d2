package operations

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// alive reports whether the process whose id is in a file still runs.
func alive(t *testing.T, file string) bool {
	t.Helper()
	raw, err := os.ReadFile(file)
	require.NoError(t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(raw)))
	require.NoError(t, err)
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !bytes.Contains(stat, []byte(") Z "))
}

func TestWorkerOfExecHasItsLeaseAndNoSecrets(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `env; curl -s -o /dev/null -w "write %{http_code}\n" -X PUT -H "Authorization: $AUTH" -H "Content-Type: application/json" -d '{}' "${COUCHDB_URL}`+w.DB+`/doc"; exit 7`, nil,
		"AUTH="+w.BasicAuthHeader(), "COUCHDB_URL=http://elsewhere/", "KEPT=yes")
	if n := s.WaitExitCode(); n != 7 {
		t.Errorf("status %d\n%s", n, out)
	}
	got := out.String()
	for _, want := range []string{"FENCERIDER_FENCING_TOKEN=1\n", "FENCERIDER_LEASE_ID=lease_", "COUCHDB_URL=http://" + s.Couch + "/\n", "AMQP_URL=amqp://" + s.AMQP + "/", "FENCERIDER_EVENTS_SOCKET=", "KEPT=yes\n", "write 201\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
	for _, secret := range []string{"FENCERIDER_VALKEY_URL", "FENCERIDER_AMQP_URL", "FENCERIDER_COUCHDB_URL", "elsewhere"} {
		if strings.Contains(got, secret) {
			t.Errorf("the worker sees %s", secret)
		}
	}
	if n := harness.StampToken(w.Direct("GET", "/doc", "", 200)); n != 1 {
		t.Errorf("stored under token %d", n)
	}
	// The sidecar has released the lease, and has not left it to expire.
	if _, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "target"), Deadline: time.Now().Add(5 * time.Second)}); leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
		t.Errorf("the lease is still there: %v", err)
	}
}

func TestWorkerOfExecEndsWithItsLease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `trap "echo asked; exit 0" TERM; echo up; while :; do sleep 0.1; done`, nil)
	s.WaitForOutput(out, "up")
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	if n := s.WaitExitCode(); n != 5 || !strings.Contains(out.String(), "asked") {
		t.Errorf("status %d\n%s", n, out)
	}

	// A worker that ignores SIGTERM is killed, with every process that it has started.
	dir := t.TempDir()
	stubborn := fmt.Sprintf(`trap "" TERM; bash -c 'trap "" TERM; echo $$ > %[1]s/below; while :; do sleep 0.1; done' & echo $$ > %[1]s/above; while [ ! -s %[1]s/below ]; do sleep 0.05; done; echo up; wait; while :; do sleep 0.1; done`, dir)
	s, out = w.StartExec("other", stubborn, []string{"--grace", "300ms"})
	s.WaitForOutput(out, "up")
	w.InvalidateLease(harness.Identity(t, "other"), leaseclient.StateRevoked)
	if n := s.WaitExitCode(); n != 5 {
		t.Errorf("status %d\n%s", n, out)
	}
	for _, p := range []string{"above", "below"} {
		if alive(t, filepath.Join(dir, p)) {
			t.Errorf("the process %s the worker lives on", p)
		}
	}
}

func TestWorkerOfExecDiesWithItsSidecar(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "pid")
	s, out := w.StartExec("target", `trap "" TERM; echo $$ > `+file+`; echo up; while :; do sleep 0.1; done`, nil)
	s.WaitForOutput(out, "up")
	s.Signal(syscall.SIGKILL)
	<-s.Exited
	leasetest.Eventually(t, "the worker is gone", func() bool { return !alive(t, file) })
}

func TestOrphansOfTheWorkerOfExecLeaveNoZombies(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "pid")
	s, out := w.StartExec("target", `(bash -c 'echo $$ > `+file+`; exec sleep 0.3' &) ; echo up; while :; do sleep 0.1; done`, nil)
	s.WaitForOutput(out, "up")
	leasetest.Eventually(t, "the orphan is gone and noted", func() bool {
		raw, err := os.ReadFile(file)
		if err != nil || len(raw) == 0 {
			return false
		}
		_, err = os.Stat("/proc/" + strings.TrimSpace(string(raw)))
		return err != nil
	})
	s.Signal(syscall.SIGTERM)
	if n := s.WaitExitCode(); n != 128+int(syscall.SIGTERM) {
		t.Errorf("status %d\n%s", n, out)
	}
}

func TestSignalsReachTheWorkerOfExec(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `trap "echo usr1" USR1; trap "echo term; exit 3" TERM; echo up; while :; do sleep 0.1; done`, nil)
	s.WaitForOutput(out, "up")
	s.Signal(syscall.SIGUSR1)
	s.WaitForOutput(out, "usr1")
	s.Signal(syscall.SIGTERM)
	if n := s.WaitExitCode(); n != 3 || !strings.Contains(out.String(), "term") {
		t.Errorf("status %d\n%s", n, out)
	}
	// The exit status shows whether a signal has ended the worker.
	s, out = w.StartExec("other", `echo up; kill -KILL $$`, nil)
	if n := s.WaitExitCode(); n != 128+int(syscall.SIGKILL) {
		t.Errorf("status %d\n%s", n, out)
	}
}

func TestWorkerOfExecIsStartedAgainUnderANewLease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `echo "life $FENCERIDER_FENCING_TOKEN"; trap "exit 0" TERM; while :; do sleep 0.1; done`, []string{"--restart"})
	s.WaitForOutput(out, "life 1")
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	s.WaitForOutput(out, "life 2")
	s.Signal(syscall.SIGTERM)
	if n := s.WaitExitCode(); n != 0 {
		t.Errorf("status %d\n%s", n, out)
	}
}

func TestExecThatCannotStart(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	holder := w.StartWithLease("guarded", "target")
	for name, c := range map[string]struct {
		args []string
		env  []string
		want int
		text string
	}{
		"no command":        {[]string{"exec"}, []string{"FENCERIDER_LEASE_TARGET_ID=x"}, 2, "requires the worker's command after --"},
		"no lease":          {[]string{"exec", "--", "true"}, nil, 2, "FENCERIDER_LEASE_TARGET_ID"},
		"held by another":   {[]string{"exec", "--", "true"}, []string{"FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_WAIT=300ms"}, 4, "could not acquire"},
		"no such program":   {[]string{"exec", "--", "/no/such/program"}, []string{"FENCERIDER_LEASE_TARGET_ID=free"}, 127, "/no/such/program: no such file"},
		"no such command":   {[]string{"exec", "--", "no-such-command"}, []string{"FENCERIDER_LEASE_TARGET_ID=free"}, 127, "no-such-command: executable file not found"},
		"not executable":    {[]string{"exec", "--", "/etc/passwd"}, []string{"FENCERIDER_LEASE_TARGET_ID=free"}, 126, "/etc/passwd: permission denied"},
		"a grace of no use": {[]string{"exec", "--grace", "-1s", "--", "true"}, []string{"FENCERIDER_LEASE_TARGET_ID=x"}, 2, "--grace"},
	} {
		t.Run(name, func(t *testing.T) {
			s := w.StartWith("guarded", nil, c.args, c.env...)
			if n := s.WaitExitCode(); n != c.want || !strings.Contains(s.Logs(), c.text) {
				t.Errorf("status %d, want %d with %q:\n%s", n, c.want, c.text, s.Logs())
			}
		})
	}
	if n := w.LastToken(harness.Identity(t, "free")); n != 0 {
		t.Errorf("token %d was given out for a command that is not there", n)
	}
	holder.Stop()
}

func TestStandbyOfExecStopsWithZeroAndAScheduledJobNeedNotWait(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	holder := w.StartWithLease("guarded", "nightly")
	command := []string{"exec", "--target", "nightly", "--", "false"}

	standby := w.StartWith("guarded", nil, command)
	harness.WaitForPageText(t, standby, harness.ProcessLabel(holder))
	standby.Signal(syscall.SIGTERM)
	assert.Zero(t, standby.WaitExitCode())

	scheduled := w.StartWith("guarded", nil, command, "FENCERIDER_LEASE_ON_CONFLICT=exit")
	assert.Equal(t, 4, scheduled.WaitExitCode())
}

// TestExecOnTheSocketsOfAnotherSidecarStartsNoWorker starts a second `fencerider exec` with the socket directory of the first. Its
// worker would otherwise begin under the lease of the first.
func TestExecOnTheSocketsOfAnotherSidecarStartsNoWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	first, out := w.StartExec("target", "echo up; sleep 60", nil)
	first.WaitForOutput(out, "up")
	second, _ := w.StartExec("target", "true", nil, "FENCERIDER_SOCKET_DIR="+filepath.Join(first.Dir, "s"))
	if n := second.WaitExitCode(); n != 1 || !strings.Contains(second.Logs(), "a different FENCERIDER_SOCKET_DIR") {
		t.Errorf("status %d, want 1 and the name of the setting:\n%s", n, second.Logs())
	}
	if strings.Contains(second.Logs(), "worker started") {
		t.Errorf("a worker started without a lease of its own:\n%s", second.Logs())
	}
	third, _ := w.StartExec("other", "true", nil, "FENCERIDER_AMQP_LISTEN="+first.AMQP)
	if n := third.WaitExitCode(); n != 1 || !strings.Contains(third.Logs(), "FENCERIDER_AMQP_LISTEN: "+first.AMQP+" is in use") {
		t.Errorf("status %d, want 1 and the name of the setting:\n%s", n, third.Logs())
	}
	first.Signal(syscall.SIGTERM)
	first.WaitExitCode()
}

func TestNothingOfTheWorkerOfExecOutlivesIt(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	dir := t.TempDir()
	// These processes have left the worker's process group and session, and one has lost its
	// parent. They must end with the worker all the same.
	escape := `setsid bash -c 'trap "" TERM HUP; (trap "" TERM HUP; while :; do sleep 0.1; done) & echo $! > %[1]s/far$$; mv %[1]s/far$$ %[1]s/far; echo $$ > %[1]s/near; wait' & while [ ! -s %[1]s/near ]; do sleep 0.05; done; `

	s, out := w.StartExec("returns", fmt.Sprintf(escape+`echo up; exit 3`, dir), nil)
	if n := s.WaitExitCode(); n != 3 {
		t.Errorf("status %d\n%s", n, out)
	}
	for _, p := range []string{"near", "far"} {
		if alive(t, filepath.Join(dir, p)) {
			t.Errorf("%s lives after a worker that returned", p)
		}
		require.NoError(t, os.Remove(filepath.Join(dir, p)))
	}

	// The command starts again only when all processes of its first run have ended.
	second := t.TempDir()
	script := fmt.Sprintf(`if [ $FENCERIDER_FENCING_TOKEN = 1 ]; then `+escape+`trap "exit 0" TERM; echo "life 1"; while :; do sleep 0.1; done; fi
		for p in near far; do kill -0 $(cat %[1]s/$p) 2>/dev/null && echo "$p lives"; done; echo "life 2"; exit 0`, second)
	s, out = w.StartExec("again", script, []string{"--restart"})
	s.WaitForOutput(out, "life 1")
	w.InvalidateLease(harness.Identity(t, "again"), leaseclient.StateRevoked)
	s.WaitForOutput(out, "life 2")
	if n := s.WaitExitCode(); n != 0 || strings.Contains(out.String(), "lives") {
		t.Errorf("status %d\n%s", n, out)
	}

	// After a second signal the sidecar ends at once, and no process of the worker is left.
	third := t.TempDir()
	s, out = w.StartExec("atonce", fmt.Sprintf(escape+`trap "" TERM; echo $$ > %[1]s/worker; echo up; while :; do sleep 0.1; done`, third), nil)
	s.WaitForOutput(out, "up")
	s.Signal(syscall.SIGTERM)
	leasetest.Eventually(t, "the first signal is noted", func() bool { return strings.Contains(s.Logs(), "stopping the worker") })
	leasetest.Eventually(t, "a second one ends it", func() bool {
		s.Signal(syscall.SIGTERM)
		select {
		case <-s.Exited:
			return true
		default:
			return false
		}
	})
	if n := s.WaitExitCode(); n != 130 {
		t.Errorf("status %d\n%s", n, out)
	}
	for _, p := range []string{"worker", "near", "far"} {
		leasetest.Eventually(t, p+" is gone", func() bool { return !alive(t, filepath.Join(third, p)) })
	}
}

// TestSimultaneousSignalsCountAsOne sends two signals at once, as timeout(1) does: one to the
// process and one to its group. The second one must not shorten the worker's grace.
func TestSimultaneousSignalsCountAsOne(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `trap "sleep 0.3; exit 3" TERM INT; echo up; while :; do sleep 0.1; done`, nil)
	s.WaitForOutput(out, "up")
	s.Signal(syscall.SIGTERM)
	s.Signal(syscall.SIGINT)
	if n := s.WaitExitCode(); n != 3 {
		t.Errorf("status %d: %s", n, out)
	}
}

func TestLeaseOfExecIsReleasedAfterTheWorkerHasEnded(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The worker asks the sidecar to end, and writes once more. That write must still have its lease.
	script := `put() { curl -s -o /dev/null -w "$1 %{http_code}\n" -X PUT -H "Authorization: $AUTH" -H "Content-Type: application/json" -d '{}' "${COUCHDB_URL}` + w.DB + `/$1"; }
		trap "put late; echo done; exit 0" TERM
		curl -s -o /dev/null -X POST --unix-socket "$FENCERIDER_CONTROL_SOCKET" http://x/quitquitquit
		echo asked; while :; do sleep 0.1; done`
	s, out := w.StartExec("target", script, nil, "AUTH="+w.BasicAuthHeader())
	if n := s.WaitExitCode(); n != 0 {
		t.Errorf("status %d\n%s", n, out)
	}
	if got := out.String(); !strings.Contains(got, "late 201\n") || !strings.Contains(got, "done") {
		t.Errorf("the worker said:\n%s", got)
	}
	w.Direct("GET", "/late", "", 200)
	if _, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "target"), Deadline: time.Now().Add(5 * time.Second)}); leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
		t.Errorf("the lease is still there: %v", err)
	}
}

func TestExecFlagsSelectTheLease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("environment", `echo up; while :; do sleep 0.1; done`, []string{"--target", "flag"})
	s.WaitForOutput(out, "up")
	_, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "flag"), Deadline: time.Now().Add(5 * time.Second)})
	assert.NoError(t, err)
}

// TestTerminalOfExec runs `fencerider exec` in an interactive shell. Keys must reach the worker,
// and Ctrl-Z and fg must work as without a sidecar.
func TestTerminalOfExec(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	term, shell, err := pty.Open()
	require.NoError(t, err)
	defer func() { _ = term.Close(); _ = shell.Close() }()
	screen := &harness.Output{}
	go func() { _, _ = io.Copy(screen, term) }()

	// Only an interactive shell has job control. The test types the commands.
	// Nobody renews the lease between the first Ctrl-Z and fg, so the TTL must cover that time.
	s := w.Prepare("guarded", shell, nil, "FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_TTL=10s", "PS1=prompt>", "TERM=dumb")
	logs := filepath.Join(s.Dir, "log")
	s.Cmd.Env = append(s.Cmd.Env, "FENCERIDER_TEST_BINARY="+s.Cmd.Path, "FENCERIDER_TEST_LOG="+logs)
	s.Cmd.Path, s.Cmd.Args = "/bin/bash", []string{"bash", "--norc", "--noprofile", "-i"}
	s.Cmd.Stdin, s.Cmd.Stderr = shell, shell
	s.Cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	s.Launch()
	t.Cleanup(func() {
		if raw, err := os.ReadFile(logs); t.Failed() && err == nil {
			t.Logf("the screen:\n%s\nthe log:\n%s", screen, raw)
		}
	})
	shows := func(text string) {
		t.Helper()
		leasetest.Eventually(t, "the screen shows "+text, func() bool { return strings.Contains(screen.String(), text) })
	}
	keys := func(text string) {
		t.Helper()
		_, err := term.WriteString(text)
		require.NoError(t, err)
	}
	shows("prompt>")
	keys("$FENCERIDER_TEST_BINARY exec -- bash -c 'echo u\"\"p; while read -r line; do echo \"read <$line>\"; done' 2>>$FENCERIDER_TEST_LOG\n")
	shows("up")
	keys("first\n")
	shows("read <first>")
	keys("\x1a")
	shows("Stopped")
	keys("echo in the sh''ell\n")
	shows("in the shell")
	keys("fg\n")
	keys("second\n")
	shows("read <second>")
	// Sidecar and worker are stopped for longer than the TTL. The lease is lost, and the worker
	// ends after fg.
	keys("\x1a")
	leasetest.Eventually(t, "both are stopped again", func() bool { return strings.Count(screen.String(), "prompt>") == 4 })
	leasetest.Eventually(t, "the lease has run out", func() bool {
		in, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "target"), Deadline: time.Now().Add(5 * time.Second)})
		return err == nil && in.Lease.State == leaseclient.StateExpired || leaseclient.CodeOf(err) == leaseclient.CodeNotFound
	})
	before := strings.Count(screen.String(), "prompt>")
	keys("fg\n")
	leasetest.Eventually(t, "the shell asks again", func() bool { return strings.Count(screen.String(), "prompt>") > before })
	keys("echo status $?\n")
	shows("status 5")
	keys("exit\n")
	<-s.Exited
}

// TestExecOutlivesTheReaderOfItsLog closes the pipe with the sidecar's log. That must not end the
// sidecar, which would leave the worker behind.
func TestExecOutlivesTheReaderOfItsLog(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	out := &harness.Output{}
	r, log, err := os.Pipe()
	require.NoError(t, err)
	s := w.Prepare("guarded", out, []string{"exec", "--", "bash", "-c", `exec 2>/dev/null; trap "echo asked; exit 0" TERM; echo up; while :; do sleep 0.1; done`}, "FENCERIDER_LEASE_TARGET_ID=target")
	s.Cmd.Stderr = log
	s.Launch()
	_ = log.Close()
	s.WaitForOutput(out, "up")
	_ = r.Close()
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	if n := s.WaitExitCode(); n != 5 || !strings.Contains(out.String(), "asked") {
		t.Errorf("status %d\n%s", n, out)
	}
}

func TestExecForwardsAHangupAndKeepsRunning(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `trap "echo hung up; n=\$((n + 1))" HUP; echo up; until [ "$n" = 2 ]; do sleep 0.1; done; exit 7`, nil)
	s.WaitForOutput(out, "up")

	s.Signal(syscall.SIGHUP)
	s.WaitForOutput(out, "hung up")
	s.Signal(syscall.SIGHUP)

	assert.Equal(t, 7, s.WaitExitCode())
}
