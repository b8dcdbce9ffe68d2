package operations

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// eventClient is a process that is connected to the event socket. It sends the output of a shell script
// and ignores events. It has a process group of its own.
type eventClient struct{ cmd *exec.Cmd }

// startEventClient starts a speaker. It is killed at the end of the test.
func startEventClient(s *harness.Sidecar, script string) *eventClient {
	s.World.T.Helper()
	cmd := exec.Command("sh", "-c", "("+script+") | nc -U "+filepath.Join(s.Dir, "s", "events.sock")+" >/dev/null")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	require.NoError(s.World.T, cmd.Start())
	p := &eventClient{cmd}
	s.World.T.Cleanup(func() {
		p.signal(syscall.SIGKILL)
		_ = cmd.Wait()
	})
	return p
}

// signal sends a signal to the whole process group.
func (p *eventClient) signal(sig syscall.Signal) { _ = syscall.Kill(-p.cmd.Process.Pid, sig) }

// lossOf waits for the loss of a lease and returns its reason.
func lossOf(t *testing.T, events <-chan map[string]any, id string) string {
	t.Helper()
	for {
		e := harness.WaitForEvent(t, events, "lease_lost")
		if l, _ := e["lease"].(map[string]any); l["lease_id"] == id {
			why, _ := e["reason"].(string)
			return why
		}
	}
}

// heldLease returns the id of the only lease in the snapshot with which the events begin.
func heldLease(t *testing.T, events <-chan map[string]any) string {
	t.Helper()
	leases, _ := harness.WaitForEvent(t, events, "snapshot")["leases"].([]any)
	require.Len(t, leases, 1, "the leases of the snapshot")
	lease, _ := leases[0].(map[string]any)
	id, _ := lease["lease_id"].(string)
	return id
}

// TestLeaseOfADeadWorkerPassesToTheNext kills or stops a worker whose lease has a long TTL. The
// next worker must not wait for that TTL.
func TestLeaseOfADeadWorkerPassesToTheNext(t *testing.T) {
	t.Parallel()
	const alive = `while :; do echo '{"alive":"ID"}'; sleep 0.2; done`
	for name, tc := range map[string]struct {
		acquire, script string
		end             syscall.Signal
		want            leaseclient.LossReason
	}{
		"killed, bound":      {`{"target_id":"target","ttl_ms":300000}`, `echo '{"bind":"ID"}'; sleep 1000`, syscall.SIGKILL, leaseclient.LossWorkerGone},
		"killed, heartbeats": {`{"target_id":"target","ttl_ms":300000,"heartbeat_ms":6000}`, alive, syscall.SIGKILL, leaseclient.LossWorkerSilent},
		"hangs":              {`{"target_id":"target","ttl_ms":300000,"heartbeat_ms":6000}`, alive, syscall.SIGSTOP, leaseclient.LossWorkerSilent},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			a := w.Start("guarded")
			a.WaitReady()
			events := a.Events()
			id := a.MustAcquire(tc.acquire)
			worker := startEventClient(a, strings.ReplaceAll(tc.script, "ID", id))
			if strings.Contains(tc.script, "bind") {
				leasetest.Eventually(t, "the lease is bound", func() bool { return strings.Contains(a.StatusJSON(t), `"bound":true`) })
			}
			a.MustPut("before", `{}`)
			worker.signal(tc.end)
			if got := lossOf(t, events, id); got != string(tc.want) {
				t.Errorf("lost: %s, want %s", got, tc.want)
			}
			b := w.StartWithLease("guarded", "target")
			b.MustPut("after", `{}`)
			if w.DocumentToken("before") != 1 || w.DocumentToken("after") != 2 {
				t.Errorf("tokens %d and %d", w.DocumentToken("before"), w.DocumentToken("after"))
			}
			if r, err := a.Put("late", `{}`); err != nil || r.Code != http.StatusForbidden {
				t.Errorf("written under a lease that was given back: %v %+v", err, r)
			}
			b.Stop()
			a.Stop()
		})
	}
}

func TestLeaseIsReleasedAfterAcceptedWritesFinish(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// A fixed target waits a minute for the first heartbeat, so the write is accepted before the worker is missed.
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_HEARTBEAT=1s", "FENCERIDER_LEASE_TTL=300s")
	events, worker := a.DialEvents()
	id := heldLease(t, events)
	a.ArmFailpoint("couch.after-begin")
	done := make(chan harness.Response, 1)
	go func() {
		r, _ := a.Put("x", `{"by":"a"}`)
		done <- r
	}()
	a.WaitForFailpoint("couch.after-begin")
	_, err := fmt.Fprintf(worker, "{\"alive\":%q}\n", id)
	require.NoError(t, err, "the worker's only heartbeat")
	if got := lossOf(t, events, id); got != string(leaseclient.LossWorkerSilent) {
		t.Errorf("lost: %s", got)
	}
	// The worker learns of the loss at once. The lease in the store ends only after the accepted write.
	if n := w.Inspect(id).State; n != leaseclient.StateActive {
		t.Errorf("the lease is %s while a write is on its way", n)
	}
	a.ReleaseFailpoint("couch.after-begin")
	r := <-done
	assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	leasetest.Eventually(t, "the lease is released", func() bool { return w.Inspect(id).State == leaseclient.StateReleased })
	if w.DocumentToken("x") != 1 {
		t.Error("the accepted write is not there")
	}
	a.Stop()
}

func TestLeaseOfTheEnvironmentWaitsForAWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_HEARTBEAT=1s", "FENCERIDER_LEASE_HEARTBEAT_FIRST=8s", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=300s")
	events := a.Events()
	id := heldLease(t, events)
	if got := lossOf(t, events, id); got != string(leaseclient.LossWorkerSilent) {
		t.Errorf("lost: %s", got)
	}
	// No worker is connected, so the lease stays free and another sidecar can acquire it.
	b := w.StartWithLease("guarded", "target")
	b.Stop()
	if w.LastToken(harness.Identity(t, "target")) != 2 {
		t.Errorf("token %d: it was acquired anew for nobody", w.LastToken(harness.Identity(t, "target")))
	}
	startEventClient(a, `while :; do echo '{"alive":"`+id+`"}'; sleep 0.2; done`)
	e := harness.WaitForEvent(t, events, "lease_acquired")
	if l, _ := e["lease"].(map[string]any); l["fencing_token"] != 3.0 {
		t.Errorf("want fencing token 3 in %v", e)
	}
	a.Stop()
}

func TestLeaseStaysBoundAcrossARestartOfItsSidecar(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_HEARTBEAT_FIRST=2s"}
	a := w.Start("guarded", same...)
	a.WaitReady()
	id := a.MustAcquire(`{"target_id":"target","ttl_ms":300000}`)
	kept := a.MustAcquire(`{"target_id":"kept","ttl_ms":300000}`)
	startEventClient(a, `echo '{"bind":"`+id+`"}'; sleep 1000`)
	leasetest.Eventually(t, "the state file says that the lease is bound", func() bool {
		raw, err := os.ReadFile(strings.TrimPrefix(same[0], "FENCERIDER_STATE_FILE="))
		return err == nil && bytes.Contains(raw, []byte(`"bound":true`))
	})
	a.Signal(syscall.SIGKILL)
	<-a.Exited
	// The worker has died together with its sidecar, as on a machine without memory.
	b := w.Start("guarded", same...)
	b.WaitReady()
	leasetest.Eventually(t, "the lease is given back", func() bool { return w.Inspect(id).State == leaseclient.StateReleased })
	if w.Inspect(kept).State != leaseclient.StateActive {
		t.Error("an unbound lease was given back, too")
	}
	b.Stop()
}

// TestLeaseIsBoundToTheConnectionThatAcquiredIt binds a lease to the HTTP connection that has acquired it.
// The lease ends when the connection closes.
func TestLeaseIsBoundToTheConnectionThatAcquiredIt(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.Start("guarded")
	a.WaitReady()
	tr := a.ControlTransport()
	tr.DisableKeepAlives = false
	cl := &http.Client{Transport: tr, Timeout: 20 * time.Second}
	res, err := cl.Post("http://control/v1/leases/acquire", "application/json", strings.NewReader(`{"target_id":"target","ttl_ms":300000,"bind":"connection"}`))
	require.NoError(t, err)
	var m struct {
		Lease struct {
			ID string `json:"lease_id"`
		}
	}
	err = json.NewDecoder(res.Body).Decode(&m)
	_ = res.Body.Close()
	require.NoError(t, err, "%+v", m)
	require.NotEmpty(t, m.Lease.ID, "%+v", m)
	a.MustPut("x", `{}`)
	if w.Inspect(m.Lease.ID).State != leaseclient.StateActive {
		t.Error("it is gone while the connection is there")
	}
	tr.CloseIdleConnections()
	leasetest.Eventually(t, "the lease is given back", func() bool { return w.Inspect(m.Lease.ID).State == leaseclient.StateReleased })
	a.Stop()
}

// TestWorkerKeepsWritingAcrossASidecarCrash restarts a killed sidecar, which takes up its lease
// again. Meanwhile no answer may tell the worker that the lease is lost, also while the lease store
// cannot be reached.
func TestWorkerKeepsWritingAcrossASidecarCrash(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	l, via := harness.Link(t, w.Valkey)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_VALKEY_URL=" + via, "FENCERIDER_COUCH_LISTEN=" + harness.FreeAddr(t)}
	addr := "http://" + strings.TrimPrefix(same[2], "FENCERIDER_COUCH_LISTEN=")
	a := w.Start("guarded", same...)
	a.WaitReady()
	id := a.MustAcquire(`{"target_id":"target","ttl_ms":60000}`)
	g := harness.NewGroup(t)
	var written atomic.Int64
	end := make(chan struct{})
	for i := range 3 {
		g.Go(func() {
			for n := 0; g.Ctx.Err() == nil; n++ {
				select {
				case <-end:
					return
				default:
				}
				r, err := w.Do(addr, http.MethodPut, fmt.Sprintf("/%d-%d", i, n), `{}`)
				switch {
				case err != nil, r.Code == http.StatusServiceUnavailable:
				case r.Code == http.StatusCreated:
					written.Add(1)
				default:
					t.Errorf("the write has an unexpected answer: %+v", r)
					return
				}
			}
		})
	}
	more := func() {
		t.Helper()
		before := written.Load()
		leasetest.Eventually(t, "something is written", func() bool { return written.Load() > before+5 })
	}
	more()
	for _, away := range []bool{false, true} {
		a.Signal(syscall.SIGKILL)
		<-a.Exited
		l.SetDown(away)
		a = w.Start("guarded", same...)
		if away {
			leasetest.Eventually(t, "the sidecar is up", func() bool {
				_, body := a.Readiness()
				return strings.Contains(body, "lease_store")
			})
			// The worker tries to renew its lease.
			r := a.Control("/v1/leases/renew", `{"lease_id":"`+id+`"}`)
			assert.Equal(t, http.StatusServiceUnavailable, r.Code, "%+v", r)
			l.SetDown(false)
		}
		a.WaitReady()
		more()
	}
	close(end)
	g.Wait()
	r := a.Control("/v1/leases/renew", `{"lease_id":"`+id+`"}`)
	assert.Equal(t, http.StatusOK, r.Code, "%+v", r)
	a.Stop()
}
