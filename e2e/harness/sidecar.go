package harness

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Sidecar is a fencerider process that a test has started.
type Sidecar struct {
	World        *World
	Cmd          *exec.Cmd
	Dir          string
	Couch        string
	AMQP         string
	Admin        string
	FailpointDir string
	Exited       chan struct{}
	Err          error

	mu  sync.Mutex
	log bytes.Buffer
}

// Write implements [io.Writer] by appending p to the sidecar's captured log.
func (s *Sidecar) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(p)
}

// Logs returns everything that the sidecar has logged so far.
func (s *Sidecar) Logs() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.String()
}

// Start runs `fencerider run` from the named build, with the extra NAME=value settings in more. The
// process is killed when the test finishes.
func (w *World) Start(build string, more ...string) *Sidecar {
	w.T.Helper()
	return w.StartWith(build, nil, []string{"run"}, more...)
}

// StartWith is like [World.Start], but runs fencerider with args instead of `run`, and sends its
// standard output to out.
func (w *World) StartWith(build string, out io.Writer, args []string, more ...string) *Sidecar {
	w.T.Helper()
	s := w.Prepare(build, out, args, more...)
	s.Launch()
	return s
}

// Prepare sets up a sidecar without starting its process. Call [Sidecar.Launch] to start it.
func (w *World) Prepare(build string, out io.Writer, args []string, more ...string) *Sidecar {
	w.T.Helper()
	// The path from t.TempDir is too long for a Unix socket.
	dir, err := os.MkdirTemp("", "fr")
	require.NoError(w.T, err)
	s := &Sidecar{World: w, Dir: dir, Couch: FreeAddr(w.T), AMQP: FreeAddr(w.T), Admin: FreeAddr(w.T), FailpointDir: filepath.Join(dir, "points"), Exited: make(chan struct{})}
	require.NoError(w.T, os.Mkdir(s.FailpointDir, 0o700))
	s.Cmd = w.Command(append([]string{
		"FENCERIDER_COUCH_LISTEN=" + s.Couch, "FENCERIDER_AMQP_LISTEN=" + s.AMQP, "FENCERIDER_ADMIN_LISTEN=" + s.Admin,
		"FENCERIDER_SOCKET_DIR=" + filepath.Join(dir, "s"), "FENCERIDER_TEST_FAILPOINTS=" + s.FailpointDir,
	}, more...), args...)
	s.Cmd.Path = Binary(w.T, build)
	s.Cmd.Stdout, s.Cmd.Stderr = out, s
	return s
}

// Launch starts a sidecar returned by [World.Prepare]. The process is killed when the test
// finishes.
func (s *Sidecar) Launch() {
	w := s.World
	w.T.Helper()
	require.NoError(w.T, s.Cmd.Start())
	go func() {
		s.Err = s.Cmd.Wait()
		close(s.Exited)
	}()
	w.T.Cleanup(func() {
		s.Signal(syscall.SIGCONT)
		s.Signal(syscall.SIGKILL)
		<-s.Exited
		if w.T.Failed() {
			w.T.Logf("log of the sidecar in %s:\n%s", s.Dir, s.Logs())
		}
		if strings.Contains(s.Logs(), "DATA RACE") {
			w.T.Errorf("data race in the sidecar:\n%s", s.Logs())
		}
		_ = os.RemoveAll(s.Dir)
	})
}

// StartWithLease starts a sidecar with the given fixed key, and waits until the sidecar has
// acquired the lease on that key.
func (w *World) StartWithLease(build, target string, more ...string) *Sidecar {
	w.T.Helper()
	s := w.Start(build, append(more, "FENCERIDER_LEASE_TARGET_ID="+target)...)
	s.WaitReady()
	return s
}

// Signal sends a signal to the sidecar. It does nothing if the process has already exited.
func (s *Sidecar) Signal(sig syscall.Signal) { _ = s.Cmd.Process.Signal(sig) }

// Stop sends SIGTERM to the sidecar, and fails the test unless the sidecar exits with status 0.
func (s *Sidecar) Stop() {
	s.World.T.Helper()
	s.Signal(syscall.SIGTERM)
	select {
	case <-s.Exited:
		if s.Err != nil {
			s.World.T.Errorf("sidecar ended with %v", s.Err)
		}
	case <-time.After(40 * time.Second):
		s.World.T.Fatal("sidecar does not end")
	}
}

// Readiness requests /readyz, and returns whether the sidecar is ready, along with the response
// body or the error text.
func (s *Sidecar) Readiness() (bool, string) {
	cl := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 5 * time.Second}
	res, err := cl.Get("http://" + s.Admin + "/readyz")
	if err != nil {
		return false, err.Error()
	}
	defer res.Body.Close()
	b, _ := io.ReadAll(res.Body)
	return res.StatusCode == http.StatusOK, string(b)
}

// WaitReady waits until /readyz reports that the sidecar is ready. It fails the test if the sidecar
// exits first.
func (s *Sidecar) WaitReady() {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the sidecar is ready", func() bool {
		select {
		case <-s.Exited:
			s.World.T.Fatalf("sidecar ended: %v\n%s", s.Err, s.Logs())
		default:
		}
		ok, _ := s.Readiness()
		return ok
	})
}

// WaitForSavedLease waits until the sidecar's state file contains the given lease. The sidecar
// writes that file only after it has responded to the worker, so the lease may not be there right
// away.
func (s *Sidecar) WaitForSavedLease(leaseID string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the state file has the lease", func() bool {
		text, _ := os.ReadFile(filepath.Join(s.Dir, "s", "state.json"))
		return strings.Contains(string(text), leaseID)
	})
}

// StartExec runs a Bash script as the worker under `fencerider exec`, with the given fixed key. It
// returns the sidecar and the script's standard output.
func (w *World) StartExec(target, script string, flags []string, more ...string) (*Sidecar, *Output) {
	w.T.Helper()
	out := &Output{}
	args := append(append([]string{"exec"}, flags...), "--", "bash", "-c", script)
	return w.StartWith("guarded", out, args, append(more, "FENCERIDER_LEASE_TARGET_ID="+target)...), out
}

// WaitForOutput waits until the worker's output, collected in out, contains text.
func (s *Sidecar) WaitForOutput(out *Output, text string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the worker says "+text, func() bool { return strings.Contains(out.String(), text) })
}

// WaitExitCode waits for the sidecar to exit, and returns its exit status.
func (s *Sidecar) WaitExitCode() int {
	s.World.T.Helper()
	select {
	case <-s.Exited:
	case <-time.After(40 * time.Second):
		s.World.T.Fatal("it does not end")
	}
	if e, ok := errors.AsType[*exec.ExitError](s.Err); ok {
		return e.ExitCode()
	}
	require.NoError(s.World.T, s.Err)
	return 0
}

// SignalAndWait sends a signal to the sidecar, and waits for the process to exit.
func (s *Sidecar) SignalAndWait(sig syscall.Signal) {
	s.Signal(sig)
	<-s.Exited
}
