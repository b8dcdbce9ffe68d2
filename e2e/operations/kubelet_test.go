package operations

import (
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// startWorkerIgnoringEvents returns a worker that knows nothing of leases. It ignores answers and signals, and writes
// documents all the time. Each document has an id of the worker's process (its life).
func startWorkerIgnoringEvents(s *harness.Sidecar) *exec.Cmd {
	cmd := exec.Command("bash", "-c", fmt.Sprintf(`trap "" TERM INT HUP; life=$(cat /proc/sys/kernel/random/uuid); n=0
		while :; do n=$((n+1)); curl -s -m 5 -o /dev/null -X PUT -H "Authorization: %s" -H "Content-Type: application/json" -d "{\"life\":\"$life\"}" "http://%s/%s/$life-$n"; sleep 0.1; done`,
		s.World.BasicAuthHeader(), s.Couch, s.World.DB))
	return cmd
}

// tokensByWorkerProcess returns the fencing tokens under which each life of a worker has written.
func tokensByWorkerProcess(w *harness.World) map[string]map[uint64]bool {
	w.T.Helper()
	out := map[string]map[uint64]bool{}
	rows, _ := w.Direct(http.MethodGet, "/_all_docs?include_docs=true", "", http.StatusOK).JSON()["rows"].([]any)
	for _, r := range rows {
		row, _ := r.(map[string]any)
		doc, _ := row["doc"].(map[string]any)
		life, _ := doc["life"].(string)
		stamp, _ := doc["fence"].(map[string]any)
		token, _ := stamp["fencing_token"].(float64)
		if life == "" {
			continue
		}
		if out[life] == nil {
			out[life] = map[uint64]bool{}
		}
		out[life][uint64(token)] = true
	}
	return out
}

// assertOneLeasePerProcess checks that no life of a worker has written under more than one lease.
func assertOneLeasePerProcess(w *harness.World) {
	w.T.Helper()
	for life, tokens := range tokensByWorkerProcess(w) {
		if len(tokens) != 1 {
			w.T.Errorf("life %s has written under the tokens %v", life, tokens)
		}
	}
}

// wroteUnder reports whether a worker has written under a token.
func wroteUnder(w *harness.World, token uint64) bool {
	for _, tokens := range tokensByWorkerProcess(w) {
		if tokens[token] {
			return true
		}
	}
	return false
}

// TestKubeletRestartsAWorkerWhoseLeaseWasLost uses the probes of the shipped manifest for a worker
// that ignores everything. The next worker must write within a minute.
func TestKubeletRestartsAWorkerWhoseLeaseWasLost(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		lose func(w *harness.World, s *harness.Sidecar) *harness.Sidecar
		// next is the token of the lease after the loss.
		next uint64
		// token is that of the manifest.
		token string
	}{
		"sidecar killed, another one has had the target": {func(w *harness.World, s *harness.Sidecar) *harness.Sidecar {
			s.SignalAndWait(syscall.SIGKILL)
			b := w.StartWithLease("guarded", "target")
			b.MustPut("successor", `{}`)
			b.Stop()
			return harness.RestartSidecar(s)
		}, 3, "token-of-the-manifest"},
		"revoked, with a released manifest": {func(w *harness.World, s *harness.Sidecar) *harness.Sidecar {
			w.InvalidateLease(harness.Identity(w.T, "target"), leaseclient.StateRevoked)
			return s
		}, 2, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s := w.StartWithLease("guarded", "target", "FENCERIDER_EXPOSE=admin", "FENCERIDER_SERVICE_PROBE_TOKEN="+tc.token)
			k := &harness.Kubelet{Admin: s.Admin, Token: tc.token, Start: func() *exec.Cmd { return startWorkerIgnoringEvents(s) }}
			k.Startup, k.Liveness = harness.ManifestProbes(t, "deploy/kubernetes/worker-with-sidecar.yaml")
			var group sync.WaitGroup
			ctx, end := context.WithCancel(t.Context())
			defer group.Wait()
			defer end()
			group.Go(func() {
				assert.NoError(t, k.Run(ctx))
			})
			leasetest.Eventually(t, "the worker writes", func() bool { return wroteUnder(w, 1) })
			s = tc.lose(w, s)
			lost := time.Now()
			leasetest.EventuallyIn(t, time.Minute, "the worker is back at work", func() bool { return wroteUnder(w, tc.next) })
			t.Logf("back at work after %v", time.Since(lost).Round(time.Second))
			s.WaitReady()
			assertOneLeasePerProcess(w)
			if warned := strings.Contains(s.Logs(), "impersonate the kubelet"); warned != (tc.token == "") {
				t.Errorf("the sidecar must warn of probes without a token, and of no others; it has warned: %v", warned)
			}
			if restarts := k.Restarts(); restarts != 1 {
				t.Errorf("the worker was restarted %d times", restarts)
			}
		})
	}
}
