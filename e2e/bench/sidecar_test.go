package bench

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// residentMemory returns the resident memory of a process, in MiB.
func residentMemory(b *testing.B, pid int) float64 {
	b.Helper()
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	require.NoError(b, err)
	pages, err := strconv.Atoi(strings.Fields(string(raw))[1])
	require.NoError(b, err)
	return float64(pages*os.Getpagesize()) / (1 << 20)
}

// peakMemory returns the highest resident memory that any of some processes has had, in MiB.
func peakMemory(b *testing.B, pids []int) (peak float64) {
	b.Helper()
	for _, pid := range pids {
		raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		require.NoError(b, err)
		_, rest, _ := strings.Cut(string(raw), "VmHWM:")
		var kibibytes float64
		_, err = fmt.Sscan(rest, &kibibytes)
		require.NoError(b, err)
		peak = max(peak, kibibytes/1024)
	}
	return peak
}

// oneRound keeps the testing package from calling a benchmark without rounds a second time.
func oneRound(b *testing.B) {
	for b.Loop() {
		continue
	}
}

// median returns the median of durations. It sorts them.
func median(ts []time.Duration) time.Duration {
	slices.Sort(ts)
	return ts[len(ts)/2]
}

// millis reports a duration in milliseconds.
func millis(b *testing.B, d time.Duration, unit string) {
	b.ReportMetric(float64(d.Microseconds())/1000, unit)
}

// controlClient returns a function that sends requests to the control socket and reuses its connections.
func controlClient(s *harness.Sidecar) func(path, body string) (int, map[string]any) {
	tr := s.ControlTransport()
	tr.DisableKeepAlives, tr.MaxIdleConnsPerHost = false, 64
	cl := &http.Client{Timeout: time.Minute, Transport: tr}
	s.World.T.Cleanup(cl.CloseIdleConnections)
	return func(path, body string) (int, map[string]any) {
		res, err := cl.Post("http://control"+path, "application/json", strings.NewReader(body))
		if err != nil {
			s.World.T.Error(err)
			return 0, nil
		}
		defer res.Body.Close()
		var out map[string]any
		assert.NoError(s.World.T, json.NewDecoder(res.Body).Decode(&out))
		return res.StatusCode, out
	}
}

// mustAcquire acquires the lease of a target and returns it.
func mustAcquire(b *testing.B, ask func(path, body string) (int, map[string]any), name string) map[string]any {
	b.Helper()
	code, answer := ask("/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q}`, name))
	l, _ := answer["lease"].(map[string]any)
	require.Equal(b, http.StatusOK, code, "%v", answer)
	require.NotNil(b, l, "%v", answer)
	return l
}

// BenchmarkSidecarStart measures the time from the start of the process until it is ready with its
// lease, and from SIGTERM until the process has ended.
func BenchmarkSidecarStart(b *testing.B) {
	oneRound(b)
	w := harness.NewWorld(b)
	plainSidecar(b, w).Stop()
	var starts, ends []time.Duration
	for range 10 {
		began := time.Now()
		s := plainSidecar(b, w)
		starts = append(starts, time.Since(began))
		began = time.Now()
		s.Stop()
		ends = append(ends, time.Since(began))
	}
	b.ReportMetric(0, "ns/op")
	millis(b, median(starts), "ms-until-ready")
	millis(b, median(ends), "ms-until-ended")
}

// idleTime is how long the benchmark measures a sidecar that only renews leases.
const idleTime = 20 * time.Second

// BenchmarkSidecarMemory measures the memory and processor time of an idle sidecar with one lease,
// and with a thousand.
func BenchmarkSidecarMemory(b *testing.B) {
	oneRound(b)
	w := harness.NewWorld(b)
	s := plainSidecar(b, w)
	<-time.After(idleTime)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(residentMemory(b, s.Cmd.Process.Pid), "MiB-idle")

	ask := controlClient(s)
	var group sync.WaitGroup
	next := make(chan int)
	for range 16 {
		group.Go(func() {
			for i := range next {
				if code, answer := ask("/v1/leases/acquire", fmt.Sprintf(`{"target_id":"t-%d","ttl_ms":30000}`, i)); code != http.StatusOK {
					b.Errorf("the acquisition is answered %d %v", code, answer)
				}
			}
		})
	}
	for i := range 1000 {
		next <- i
	}
	close(next)
	group.Wait()
	before := cpuTime(b, []int{s.Cmd.Process.Pid})
	<-time.After(idleTime)
	used := cpuTime(b, []int{s.Cmd.Process.Pid}) - before
	b.ReportMetric(residentMemory(b, s.Cmd.Process.Pid), "MiB-1000-leases")
	b.ReportMetric(100*used.Seconds()/idleTime.Seconds(), "%-of-a-core-1000-leases")
	began := time.Now()
	s.Stop()
	millis(b, time.Since(began), "ms-until-ended-1000-leases")
}

// BenchmarkRevoke measures the time from the request to revoke a lease until its worker reads the
// event.
func BenchmarkRevoke(b *testing.B) {
	oneRound(b)
	w := harness.NewWorld(b)
	s := plainSidecar(b, w)
	events, ask := s.Events(), controlClient(s)
	var took, revoked []time.Duration
	for i := range 50 {
		name := fmt.Sprintf("t-%d", i)
		l := mustAcquire(b, ask, name)
		call := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}
		began := time.Now()
		if _, err := w.Store.Invalidate(b.Context(), leaseclient.InvalidateRequest{
			Call: call, To: leaseclient.StateRevoked, Identity: harness.Identity(b, name), LeaseID: l["lease_id"].(string), Token: uint64(l["fencing_token"].(float64)),
			Admin:  leaseclient.Owner{PrincipalID: "admin", ClientID: "admin", CredentialID: "key_admin", InstanceID: "instance_admin"},
			Reason: "bench", CorrelationID: leaseclient.NewID("corr"), DecisionID: leaseclient.NewID("decision"),
		}); err != nil {
			b.Fatal(err)
		}
		revoked = append(revoked, time.Since(began))
		for e := range events {
			if e["event"] == "lease_lost" {
				break
			}
		}
		took = append(took, time.Since(began))
	}
	b.ReportMetric(0, "ns/op")
	millis(b, median(revoked), "ms-until-revoked")
	millis(b, median(took), "ms-until-event")
	s.Stop()
}

// BenchmarkTakeover measures the time from a release until a waiting acquisition has the lease. It
// also measures the time from the SIGKILL of a holder until its successor's first write is stored,
// without TTL and arrival bound.
func BenchmarkTakeover(b *testing.B) {
	oneRound(b)
	w := harness.NewWorld(b)
	one, two := plainSidecar(b, w), w.Start("plain", "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_ARRIVAL_BOUND=5s")
	two.WaitReady()
	first, second := controlClient(one), controlClient(two)
	var took []time.Duration
	for i := range 30 {
		name := fmt.Sprintf("t-%d", i)
		l := mustAcquire(b, first, name)
		done := make(chan time.Time, 1)
		go func() {
			if code, answer := second("/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q,"wait_ms":20000}`, name)); code != http.StatusOK {
				b.Errorf("the acquisition is answered %d %v", code, answer)
			}
			done <- time.Now()
		}()
		<-time.After(50 * time.Millisecond) // by then the acquisition waits
		began := time.Now()
		if code, answer := first("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, l["lease_id"])); code != http.StatusOK {
			b.Fatalf("the release is answered %d %v", code, answer)
		}
		took = append(took, (<-done).Sub(began))
	}
	b.ReportMetric(0, "ns/op")
	millis(b, median(took), "ms-after-release")

	const ttl, bound = 3 * time.Second, 5 * time.Second
	var over []time.Duration
	for i := range 3 {
		name := fmt.Sprintf("k-%d", i)
		a := w.StartWithLease("plain", name, "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_ARRIVAL_BOUND="+bound.String(), "FENCERIDER_LEASE_TTL="+ttl.String())
		if r, err := a.Put(name, `{"by":"a"}`); err != nil || r.Code != http.StatusCreated {
			b.Fatalf("the holder's write is answered %v: %v", r, err)
		}
		a.Signal(syscall.SIGKILL)
		began := time.Now()
		<-a.Exited
		c := w.Start("plain", "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_ARRIVAL_BOUND="+bound.String(), "FENCERIDER_LEASE_TARGET_ID="+name)
		for {
			if r, err := c.Put(name+"-2", `{"by":"c"}`); err == nil && r.Code == http.StatusCreated {
				break
			}
			<-time.After(20 * time.Millisecond)
		}
		over = append(over, time.Since(began)-ttl-bound)
		c.Stop()
	}
	b.ReportMetric(median(over).Seconds(), "s-after-kill-beyond-TTL+F")
	one.Stop()
	two.Stop()
}
