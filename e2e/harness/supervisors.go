package harness

import (
	"os/exec"
	"sync"
	"syscall"
	"testing"
)

// QueueSupervisors returns the ways to run a worker so that its sidecar can restart it. That worker only prints "start".
func QueueSupervisors() map[string]func(t *testing.T, w *World, out *Output) *Sidecar {
	const script = "echo start; exec sleep 300"
	return map[string]func(t *testing.T, w *World, out *Output) *Sidecar{
		"exec": func(_ *testing.T, w *World, out *Output) *Sidecar {
			return w.StartWith("guarded", out, []string{"exec", "--", "sh", "-c", script})
		},
		"follow, across a restart of the sidecar": func(_ *testing.T, w *World, out *Output) *Sidecar {
			s := w.Start("guarded")
			w.StartWith("guarded", out, []string{"follow", "--", "sh", "-c", script}, ClientSettings(s)...)
			s.WaitForOutput(out, "start")
			s.SignalAndWait(syscall.SIGKILL)
			return RestartSidecar(s)
		},
		"kubelet": func(t *testing.T, w *World, out *Output) *Sidecar {
			const token = "token-of-the-manifest"
			s := w.Start("guarded", "FENCERIDER_SERVICE_PROBE_TOKEN="+token)
			s.WaitReady()
			k := &Kubelet{Admin: s.Admin, Token: token, Start: func() *exec.Cmd {
				cmd := exec.Command("sh", "-c", script)
				cmd.Stdout = out
				return cmd
			}}
			k.Startup, k.Liveness = ManifestProbes(t, "deploy/kubernetes/worker-with-sidecar.yaml")
			var running sync.WaitGroup
			running.Go(func() { _ = k.Run(t.Context()) })
			t.Cleanup(running.Wait)
			return s
		},
	}
}

// RestartSidecar starts the sidecar again with the same settings, addresses and folder, as a supervisor
// would that does not restart the worker.
func RestartSidecar(s *Sidecar, more ...string) *Sidecar {
	s.World.T.Helper()
	<-s.Exited
	b := s.World.Prepare("guarded", nil, s.Cmd.Args[1:])
	b.Dir, b.Couch, b.AMQP, b.Admin, b.FailpointDir = s.Dir, s.Couch, s.AMQP, s.Admin, s.FailpointDir
	b.Cmd.Path, b.Cmd.Env = s.Cmd.Path, append(append([]string(nil), s.Cmd.Env...), more...)
	b.Launch()
	return b
}
