package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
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

// waitForRestartRequired waits until the sidecar says that its worker must be restarted.
func waitForRestartRequired(s *harness.Sidecar) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the sidecar waits for a new worker", func() bool {
		_, body := s.Readiness()
		return strings.Contains(body, "must be restarted")
	})
}

// TestSidecarThatRestartsAloneGivesAnOldWorkerNothing restarts a sidecar without its worker, in
// several ways. The worker knows nothing of leases. It has read a document before the restart and
// writes it back afterwards. Another worker has had the target meanwhile, so that write must be
// refused.
func TestSidecarThatRestartsAloneGivesAnOldWorkerNothing(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		settings []string
		// end ends the sidecar, or makes it lose its lease.
		end func(w *harness.World, s *harness.Sidecar)
		// between runs while the sidecar is down.
		between func(t *testing.T, s *harness.Sidecar)
	}{
		"killed":       {end: func(_ *harness.World, s *harness.Sidecar) { s.SignalAndWait(syscall.SIGKILL) }},
		"failed probe": {end: func(_ *harness.World, s *harness.Sidecar) { s.SignalAndWait(syscall.SIGTERM) }},
		"ends with its lease": {
			settings: []string{"FENCERIDER_LEASE_ON_LOSS=exit"},
			end: func(w *harness.World, s *harness.Sidecar) {
				w.InvalidateLease(harness.Identity(w.T, "target"), leaseclient.StateRevoked)
				<-s.Exited
			},
		},
		"longest life": {
			// The sidecar must get ready and write once within this lifetime.
			settings: []string{"FENCERIDER_LEASE_ON_LOSS=exit", "FENCERIDER_LEASE_MAX_LIFETIME=10s", "FENCERIDER_LEASE_TTL=8s"},
			end:      func(_ *harness.World, s *harness.Sidecar) { <-s.Exited },
		},
		"state file lost": {
			end: func(_ *harness.World, s *harness.Sidecar) { s.SignalAndWait(syscall.SIGKILL) },
			between: func(t *testing.T, s *harness.Sidecar) {
				require.NoError(t, os.RemoveAll(filepath.Join(s.Dir, "s")))
			},
		},
		"state file damaged": {
			end: func(_ *harness.World, s *harness.Sidecar) { s.SignalAndWait(syscall.SIGKILL) },
			between: func(t *testing.T, s *harness.Sidecar) {
				harness.MustWrite(t, filepath.Join(s.Dir, "s", "state.json"), `{"version":1,`)
			},
		},
		"no state file": {
			settings: []string{"FENCERIDER_STATE_FILE=off"},
			end:      func(_ *harness.World, s *harness.Sidecar) { s.SignalAndWait(syscall.SIGTERM) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			a := w.StartWithLease("guarded", "target", tc.settings...)
			a.MustPut("doc", `{"by":"first"}`)
			read := w.Direct(http.MethodGet, "/doc", "", http.StatusOK).JSON()
			tc.end(w, a)
			if tc.between != nil {
				tc.between(t, a)
			}
			b := w.StartWithLease("guarded", "target")
			r, err := b.Put("doc", fmt.Sprintf(`{"by":"successor","_rev":%q}`, read["_rev"]))
			require.NoError(t, err)
			require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
			b.Stop()

			a = harness.RestartSidecar(a)
			waitForRestartRequired(a)
			latest := w.Direct(http.MethodGet, "/doc", "", http.StatusOK).JSON()
			for range 3 {
				if r, err := a.Put("doc", fmt.Sprintf(`{"by":"first, later","_rev":%q}`, latest["_rev"])); err != nil || r.Code != http.StatusForbidden {
					t.Errorf("the old worker was answered: %v %+v", err, r)
				}
			}
			if k := a.Worker(); !k.PublishFails("stale") {
				t.Error("a publish of the old worker was confirmed")
			}
			if got := w.Direct(http.MethodGet, "/doc", "", http.StatusOK).JSON(); got["by"] != "successor" || w.DocumentToken("doc") != 2 {
				t.Errorf("the store holds %v", got)
			}
			if ms := w.DrainQueue(); len(ms) != 0 {
				t.Errorf("%d messages of the old worker arrived", len(ms))
			}
			// While the sidecar waits for a new worker, others can acquire the target.
			w.StartWithLease("guarded", "target").Stop()
		})
	}
}

// TestSidecarThatRestartsInTimeDisturbsNobody restarts a sidecar before its lease expires. The
// worker goes on with the same lease.
func TestSidecarThatRestartsInTimeDisturbsNobody(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=30s")
	a.MustPut("one", `{}`)
	a.SignalAndWait(syscall.SIGKILL)
	a = harness.RestartSidecar(a)
	a.WaitReady()
	a.MustPut("two", `{}`)
	if w.DocumentToken("two") != 1 || w.LastToken(harness.Identity(t, "target")) != 1 {
		t.Errorf("token %d", w.DocumentToken("two"))
	}
	a.Stop()
}

// TestSidecarWithoutAWorkerStartsAgain restarts a sidecar to which no worker has connected. It
// acquires its next lease without waiting.
func TestSidecarWithoutAWorkerStartsAgain(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target")
	a.SignalAndWait(syscall.SIGTERM)
	a = harness.RestartSidecar(a)
	a.WaitReady()
	a.MustPut("one", `{}`)
	if n := w.DocumentToken("one"); n != 2 {
		t.Errorf("token %d", n)
	}
	a.Stop()
}

// startUnderFollow starts a worker like [sidecar.deaf] under `fencerider follow`.
func startUnderFollow(s *harness.Sidecar, more ...string) *harness.Sidecar {
	s.World.T.Helper()
	deaf := startWorkerIgnoringEvents(s)
	f := s.World.Prepare("guarded", nil, append([]string{"follow", "--restart", "--grace", "1s", "--"}, deaf.Args...), append(more, "FENCERIDER_EVENTS_SOCKET="+filepath.Join(s.Dir, "s", "events.sock"))...)
	f.Launch()
	return f
}

// TestFollowStopsAWorkerOnLeaseLoss runs a worker that ignores everything under `fencerider
// follow`. Its sidecar is killed and comes back in time, then comes back after another worker has
// had the target, and then loses its lease to an operator.
func TestFollowStopsAWorkerOnLeaseLoss(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=8s")
	f := startUnderFollow(s)
	leasetest.Eventually(t, "the worker writes", func() bool { return wroteUnder(w, 1) })

	s.SignalAndWait(syscall.SIGKILL)
	s = harness.RestartSidecar(s)
	s.WaitReady()
	before := len(tokensByWorkerProcess(w))
	leasetest.Eventually(t, "the sidecar's return is noted", func() bool { return strings.Contains(f.Logs(), "lost the connection to the sidecar") })
	s.MustPut("same", `{}`)
	if n := w.DocumentToken("same"); n != 1 || len(tokensByWorkerProcess(w)) != before {
		t.Errorf("a short absence of the sidecar cost the worker its life or its lease: token %d, lives %v", n, tokensByWorkerProcess(w))
	}

	s.SignalAndWait(syscall.SIGKILL)
	b := w.StartWithLease("guarded", "target")
	b.MustPut("successor", `{}`)
	b.Stop()
	s = harness.RestartSidecar(s)
	leasetest.Eventually(t, "the next life writes under the next lease", func() bool { return wroteUnder(w, 3) })

	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	leasetest.EventuallyIn(t, time.Minute, "and the one after it", func() bool { return wroteUnder(w, 4) })
	assertOneLeasePerProcess(w)
	f.Signal(syscall.SIGTERM)
	f.WaitExitCode()
	s.Stop()
}

// TestWorkerBeginsAnewInTheSameProcess covers a worker that sends {"begin":"anew"} and continues in the
// same process. Requests from before that line must not pass.
func TestWorkerBeginsAnewInTheSameProcess(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	s.MustPut("one", `{}`)
	s.SignalAndWait(syscall.SIGTERM)
	s = harness.RestartSidecar(s)
	waitForRestartRequired(s)
	events, c := s.DialEvents()
	e := harness.WaitForEvent(t, events, "snapshot")
	assert.Equal(t, true, e["restart_worker"], "%v", e)
	// This request begins before the line, and its body comes under the next lease.
	late := harness.StartPartialPut(s, "late", 12, `{"text":`)
	_, err := c.Write([]byte("{\"begin\":\"anew\"}\n"))
	require.NoError(t, err)
	e = harness.WaitForEvent(t, events, "lease_acquired")
	assert.Equal(t, true, e["configured"], "%v", e)
	_, _ = late.Write([]byte(`1   }`))
	s.MustPut("two", `{}`)
	if n := w.DocumentToken("two"); n != 2 {
		t.Errorf("token %d", n)
	}
	w.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	// When the sidecar does not wait for the line, it answers with the lease that it holds.
	_, err = c.Write([]byte("{\"begin\":\"anew\"}\n"))
	require.NoError(t, err)
	harness.WaitForEvent(t, events, "lease_acquired")
	s.Stop()
}

// TestScriptAnnouncesANewWorker covers `fencerider begin`, for scripts that start workers.
func TestScriptAnnouncesANewWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	s.MustPut("one", `{}`)
	s.SignalAndWait(syscall.SIGTERM)
	s = harness.RestartSidecar(s)
	waitForRestartRequired(s)
	own := []string{"FENCERIDER_SOCKET_DIR=" + filepath.Join(s.Dir, "s"), "FENCERIDER_ADMIN_LISTEN=" + s.Admin}
	n, text := harness.ExitCode(w.Command(own, "begin", "--max", "20s"))
	require.Zero(t, n, text)
	s.MustPut("two", `{}`)
	if n := w.DocumentToken("two"); n != 2 {
		t.Errorf("token %d", n)
	}
	s.Stop()
}

// TestSidecarThatIsKilledWhileItHandsOver kills a sidecar that has acquired the next lease, before
// and after it learns of the new worker.
func TestSidecarThatIsKilledWhileItHandsOver(t *testing.T) {
	t.Parallel()
	for _, point := range []string{"proxy.sealed", "proxy.new-worker", "proxy.handed"} {
		t.Run(point, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=4s")
			s.MustPut("one", `{}`)
			s.SignalAndWait(syscall.SIGTERM)
			s = harness.RestartSidecar(s)
			waitForRestartRequired(s)
			s.ArmFailpoint(point)
			s.Control("/begin", "")
			s.WaitForFailpoint(point)
			// Without the lease in its state file, the next sidecar would repeat the request for it, and get
			// the same one.
			leasetest.Eventually(t, "the state file has the next lease", func() bool {
				var kept struct{ Leases []json.RawMessage }
				b, err := os.ReadFile(filepath.Join(s.Dir, "s", "state.json"))
				return err == nil && json.Unmarshal(b, &kept) == nil && len(kept.Leases) == 1
			})
			s.SignalAndWait(syscall.SIGKILL)
			s = harness.RestartSidecar(s)
			waitForRestartRequired(s)
			if r, err := s.Put("stale", `{}`); assert.NoError(t, err) {
				assert.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
			}
			s.Control("/begin", "")
			s.WaitReady()
			s.MustPut("two", `{}`)
			if n := w.DocumentToken("two"); n != 3 {
				t.Errorf("token %d", n)
			}
			w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)
			s.Stop()
		})
	}
}

// TestSidecarThatIsKilledAtTheFirstConnection kills a sidecar at the first connection of its
// worker. The worker may read nothing before the state file records it, so that the next sidecar
// knows of this worker.
func TestSidecarThatIsKilledAtTheFirstConnection(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	s.ArmFailpoint("proxy.connected")
	done := make(chan error, 1)
	go func() { _, err := s.Put("one", `{}`); done <- err }()
	s.WaitForFailpoint("proxy.connected")
	s.SignalAndWait(syscall.SIGKILL)
	if err := <-done; err == nil {
		t.Error("it was served before it was noted")
	}
	s = harness.RestartSidecar(s)
	s.WaitReady()
	s.MustPut("two", `{}`)
	s.Stop()
}

// TestOrphansOfAKilledExecAreStopped kills `fencerider exec`. The kernel ends only the worker's
// first process with it. The next `exec` must end the worker's other processes before it acquires
// the lease.
func TestOrphansOfAKilledExecAreStopped(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, out := w.StartExec("target", `setsid bash -c 'life=$(cat /proc/sys/kernel/random/uuid); n=0; while :; do n=$((n+1))
			curl -s -m 5 -o /dev/null -X PUT -H "Authorization: $AUTH" -H "Content-Type: application/json" -d "{\"life\":\"$life\"}" "${COUCHDB_URL}`+w.DB+`/$life-$n"; sleep 0.1; done' >/dev/null 2>&1 &
		echo up; wait`, nil, "AUTH="+w.BasicAuthHeader())
	s.WaitForOutput(out, "up")
	leasetest.Eventually(t, "the worker writes", func() bool { return wroteUnder(w, 1) })
	s.SignalAndWait(syscall.SIGKILL)
	s = harness.RestartSidecar(s, "FENCERIDER_TTL_DEFAULT=30s") // only the first lease has to expire
	leasetest.Eventually(t, "the next one writes", func() bool { return wroteUnder(w, 2) })
	assertOneLeasePerProcess(w)
	if !strings.Contains(s.Logs(), "killing processes left behind") {
		t.Error("nothing is said of what was left")
	}
	s.Signal(syscall.SIGTERM)
	s.WaitExitCode()
}
