package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// probe is a probe of a container in a manifest.
type probe struct {
	HTTPGet struct {
		Path string `yaml:"path"`
	} `yaml:"httpGet"`
	Period    int `yaml:"periodSeconds"`
	Timeout   int `yaml:"timeoutSeconds"`
	Threshold int `yaml:"failureThreshold"`
	Grace     int `yaml:"terminationGracePeriodSeconds"`
}

// probes returns the probes of the worker's container in a manifest of deploy/kubernetes.
func probes(t *testing.T, manifest string) (startup, liveness probe) {
	t.Helper()
	raw, err := os.ReadFile(manifest)
	require.NoError(t, err)
	var m struct {
		Spec struct {
			Template struct {
				Spec struct {
					Containers []struct {
						Startup  probe `yaml:"startupProbe"`
						Liveness probe `yaml:"livenessProbe"`
					} `yaml:"containers"`
				} `yaml:"spec"`
			} `yaml:"template"`
		} `yaml:"spec"`
	}
	require.NoError(t, yaml.Unmarshal(raw, &m))
	c := m.Spec.Template.Spec.Containers[0]
	if c.Startup.HTTPGet.Path == "" || c.Liveness.HTTPGet.Path == "" || c.Liveness.Grace == 0 {
		t.Fatalf("%s has no probes for the worker: %+v", manifest, c)
	}
	return c.Startup, c.Liveness
}

// kubelet runs a container as the kubelet of Kubernetes does. It sends the startup probe until that
// succeeds, and then the liveness probe. It ends a container whose probe fails, and starts the next
// one when all its processes have ended.
type kubelet struct {
	startup, liveness probe
	// admin is the address to which the probes go.
	admin string
	// token is what the probes show; released manifests have none.
	token string
	// start starts a container. Its processes are one process group.
	start func() *exec.Cmd

	mu       sync.Mutex
	restarts int
}

// runProbe sends a probe and reports whether it succeeds.
func (k *kubelet) runProbe(ctx context.Context, p probe) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(p.Timeout)*time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+k.admin+p.HTTPGet.Path, nil)
	if err != nil {
		return false
	}
	r.Header.Set("User-Agent", "kube-probe/1.34")
	r.Header.Set("Fencerider-Probe", k.token)
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(r)
	if err != nil {
		return false
	}
	_ = res.Body.Close()
	return res.StatusCode < http.StatusBadRequest
}

// run runs the container, and restarts it whenever it ends, until ctx ends.
func (k *kubelet) run(ctx context.Context) error {
	for {
		cmd := k.start()
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if err := cmd.Start(); err != nil {
			return err
		}
		ended := make(chan struct{})
		go func() { _ = cmd.Wait(); close(ended) }()
		k.watch(ctx, ended)
		grace := time.Duration(k.liveness.Grace) * time.Second
		if ctx.Err() != nil {
			grace = 0
		}
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
		select {
		case <-ended:
		case <-time.After(grace):
		}
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		<-ended
		if ctx.Err() != nil {
			return nil
		}
		k.mu.Lock()
		k.restarts++
		k.mu.Unlock()
	}
}

// watch sends probes, and returns when the container has ended or a probe has failed too often.
func (k *kubelet) watch(ctx context.Context, ended <-chan struct{}) {
	p, failed := k.startup, 0
	for {
		ok := k.runProbe(ctx, p)
		switch {
		case ok && p == k.startup:
			p, failed = k.liveness, 0
		case ok:
			failed = 0
		default:
			if failed++; failed >= p.Threshold {
				return
			}
		}
		select {
		case <-time.After(time.Duration(p.Period) * time.Second):
		case <-ended:
			return
		case <-ctx.Done():
			return
		}
	}
}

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
			return restartSidecar(s)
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
			k := &kubelet{admin: s.Admin, token: tc.token, start: func() *exec.Cmd { return startWorkerIgnoringEvents(s) }}
			k.startup, k.liveness = probes(t, "deploy/kubernetes/worker-with-sidecar.yaml")
			var group sync.WaitGroup
			ctx, end := context.WithCancel(t.Context())
			defer group.Wait()
			defer end()
			group.Go(func() {
				assert.NoError(t, k.run(ctx))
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
			k.mu.Lock()
			defer k.mu.Unlock()
			if k.restarts != 1 {
				t.Errorf("the worker was restarted %d times", k.restarts)
			}
		})
	}
}
