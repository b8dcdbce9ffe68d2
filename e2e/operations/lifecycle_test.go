package operations

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestStartupReadinessAndLivenessAreDistinct checks the three probes while a sidecar waits for its
// lease, holds it, and has lost it.
func TestStartupReadinessAndLivenessAreDistinct(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	holder := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=1m")
	s := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	expect := func(when string, start, live, ready int) {
		t.Helper()
		leasetest.Eventually(t, when, func() bool {
			return s.Probe("/startupz") == start && s.Probe("/livez") == live && s.Probe("/readyz") == ready
		})
	}
	expect("alive while it waits for its lease", 503, 200, 503)
	// The command names the missing lease only if the sidecar answers within --max.
	wait := w.Command([]string{"FENCERIDER_ADMIN_LISTEN=" + s.Admin}, "wait", "--max", "5s")
	if n, text := harness.ExitCode(wait); n != 3 || !strings.Contains(text, "not ready: lease: not held") {
		t.Errorf("wait ended with %d and does not name the missing lease: %s", n, text)
	}
	wait = w.Command([]string{"FENCERIDER_ADMIN_LISTEN=" + s.Admin}, "wait", "--max", "20s")
	holder.Stop()
	if n, text := harness.ExitCode(wait); n != 0 {
		t.Errorf("wait ended with %d: %s", n, text)
	}
	expect("ready with its lease", 200, 200, 200)
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	expect("started once and for all", 200, 200, 503)
	if n, text := harness.ExitCode(w.Command([]string{"FENCERIDER_ADMIN_LISTEN=off"}, "wait")); n != 2 {
		t.Errorf("wait for nobody ended with %d: %s", n, text)
	}
	s.Stop()
}

// TestWorkerAsksItsSidecarToExit covers a worker that is a job and ends its sidecar at its own end.
// The lease is released, and only users of the control socket can do this.
func TestWorkerAsksItsSidecarToExit(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	ask := func(method, base string, tr *http.Transport) int {
		t.Helper()
		r, err := http.NewRequest(method, base+"/quitquitquit", nil)
		require.NoError(t, err)
		res, err := (&http.Client{Transport: tr}).Do(r)
		require.NoError(t, err)
		defer tr.CloseIdleConnections()
		_ = res.Body.Close()
		return res.StatusCode
	}
	if n := ask(http.MethodPost, "http://"+s.Admin, &http.Transport{}); n != http.StatusNotFound {
		t.Errorf("over the network: %d", n)
	}
	if n := ask(http.MethodGet, "http://local", s.ControlTransport()); n == http.StatusAccepted {
		t.Errorf("a GET was taken")
	}
	if n := ask(http.MethodPost, "http://local", s.ControlTransport()); n != http.StatusAccepted {
		t.Errorf("over the socket: %d", n)
	}
	select {
	case <-s.Exited:
	case <-time.After(30 * time.Second):
		t.Fatal("it does not end")
	}
	if s.Err != nil {
		t.Errorf("ended with %v", s.Err)
	}
	if _, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "target"), Deadline: time.Now().Add(5 * time.Second)}); leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
		t.Errorf("the lease is still there: %v", err)
	}
}

// TestPolicyExplainSeesWhoHoldsTheLease checks that `policy explain` also asks the lease store for
// the holder.
func TestPolicyExplainSeesWhoHoldsTheLease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("documents.yaml")
	s := w.StartWithLease("guarded", "target")
	ask := func() (text string) {
		t.Helper()
		// The command gives the lookup three seconds, which can be too short on a busy machine.
		leasetest.Eventually(t, "the lease is looked up", func() bool {
			var n int
			n, text = harness.ExitCode(w.Command(nil, "policy", "explain", "--couch", "PUT /"+w.DB+"/target:1", "--body", `{"target_id":"target"}`))
			require.Zero(t, n, text)
			return !strings.Contains(text, "not looked up")
		})
		return text
	}
	text := ask()
	assert.Contains(t, text, "lease:    held by fencerider on instance instance_")
	assert.Contains(t, text, "fencing token 1")
	s.Stop()
	assert.Contains(t, ask(), "lease:    not held")
}

// TestHungCommandExits checks that one signal ends a command that waits for its input.
func TestHungCommandExits(t *testing.T) {
	t.Parallel()
	pipe := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	cmd := exec.Command(harness.Binary(t, "guarded"), "policy", "check", pipe)
	require.NoError(t, cmd.Start())
	over := time.AfterFunc(30*time.Second, func() { _ = cmd.Process.Kill() })
	defer over.Stop()
	// OpenFile returns when the command has opened the pipe to read. The test writes nothing.
	f, err := os.OpenFile(pipe, os.O_WRONLY, 0)
	require.NoError(t, err)
	defer f.Close()
	_ = cmd.Process.Signal(syscall.SIGTERM)
	_ = cmd.Wait()
	assert.Equal(t, 130, cmd.ProcessState.ExitCode(), "%v", cmd.ProcessState)
}

func TestBuildWithoutTheGateSaysSo(t *testing.T) {
	t.Parallel()
	for build, want := range map[string]bool{"guarded": false, "open": true} {
		out, err := exec.Command(harness.Binary(t, build), "version").Output()
		if assert.NoError(t, err, "%s: %s", build, out) {
			assert.Equal(t, want, strings.Contains(string(out), "+gateoff"), "%s: %s", build, out)
		}
	}
}
