package harness

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// ContainerProbe is a probe of a container in a manifest.
type ContainerProbe struct {
	HTTPGet struct {
		Path string `yaml:"path"`
	} `yaml:"httpGet"`
	Period    int `yaml:"periodSeconds"`
	Timeout   int `yaml:"timeoutSeconds"`
	Threshold int `yaml:"failureThreshold"`
	Grace     int `yaml:"terminationGracePeriodSeconds"`
}

// ManifestProbes returns the probes of the worker's container in a manifest of deploy/kubernetes.
func ManifestProbes(t *testing.T, manifest string) (startup, liveness ContainerProbe) {
	t.Helper()
	raw, err := os.ReadFile(manifest)
	require.NoError(t, err)
	var m struct {
		Spec struct {
			Template struct {
				Spec struct {
					Containers []struct {
						Startup  ContainerProbe `yaml:"startupProbe"`
						Liveness ContainerProbe `yaml:"livenessProbe"`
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

// Kubelet runs a container as the kubelet of Kubernetes does. It sends the startup probe until that
// succeeds, and then the liveness probe. It ends a container whose probe fails, and starts the next
// one when all its processes have ended.
type Kubelet struct {
	Startup, Liveness ContainerProbe
	// Admin is the address to which the probes go.
	Admin string
	// Token is what the probes show; released manifests have none.
	Token string
	// Start starts a container. Its processes are one process group.
	Start func() *exec.Cmd

	mu       sync.Mutex
	restarts int
}

// runProbe sends a probe and reports whether it succeeds.
func (k *Kubelet) runProbe(ctx context.Context, p ContainerProbe) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(p.Timeout)*time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+k.Admin+p.HTTPGet.Path, nil)
	if err != nil {
		return false
	}
	r.Header.Set("User-Agent", "kube-probe/1.34")
	r.Header.Set("Fencerider-Probe", k.Token)
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(r)
	if err != nil {
		return false
	}
	_ = res.Body.Close()
	return res.StatusCode < http.StatusBadRequest
}

// Run runs the container, and restarts it whenever it ends, until ctx ends.
func (k *Kubelet) Run(ctx context.Context) error {
	for {
		cmd := k.Start()
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if err := cmd.Start(); err != nil {
			return err
		}
		ended := make(chan struct{})
		go func() { _ = cmd.Wait(); close(ended) }()
		k.watch(ctx, ended)
		grace := time.Duration(k.Liveness.Grace) * time.Second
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

// Restarts returns how often the container has been restarted.
func (k *Kubelet) Restarts() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.restarts
}

// watch sends probes, and returns when the container has ended or a probe has failed too often.
func (k *Kubelet) watch(ctx context.Context, ended <-chan struct{}) {
	p, failed := k.Startup, 0
	for {
		ok := k.runProbe(ctx, p)
		switch {
		case ok && p == k.Startup:
			p, failed = k.Liveness, 0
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
