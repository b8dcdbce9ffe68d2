package nemesis

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// jobReplica is a sidecar with a queue worker, and links to the servers that can be cut.
type jobReplica struct {
	name string
	// kind is the argument of the worker's program.
	kind string
	// child is set when the worker runs under `fencerider exec`, with the sidecar's logins.
	child bool
	// inHand is set when the policy gives writes the lease of the job at the worker.
	inHand bool

	c             *jobCampaign
	store, broker *leasetest.Link
	settings      []string
	s             *harness.Sidecar
	worker        *exec.Cmd
}

func (p *jobReplica) program() []string {
	return []string{harness.Python, "-B", "e2e/testdata/amqp/nemesis_worker.py", p.kind}
}

// startSidecar starts the sidecar. It has the same addresses and the same state file each time.
func (p *jobReplica) startSidecar() {
	args := []string{"run"}
	if p.child {
		args = append([]string{"exec", "--"}, p.program()...)
	}
	s := p.c.w.Prepare(p.c.w.Build, nil, args, p.settings...)
	if p.s != nil {
		s.Cmd.Env, s.Couch, s.AMQP, s.Admin = p.s.Cmd.Env, p.s.Couch, p.s.AMQP, p.s.Admin
	}
	p.s = s
	s.Launch()
	p.c.t.Cleanup(func() {
		if !hasExited(s) {
			signalTree(s.Cmd.Process.Pid, syscall.SIGKILL)
		}
	})
	s.WaitReady()
}

// startWorker starts a worker beside the sidecar, with logins of its own.
func (p *jobReplica) startWorker() {
	t, out := p.c.t, &harness.Output{}
	cmd := exec.Command(harness.Python, p.program()[1:]...)
	cmd.Env = append(slices.Concat(os.Environ(), p.settings), "COUCHDB_URL="+harness.WithHost(p.c.w.WorkerCouch(), p.s.Couch), "AMQP_URL="+harness.WithHost(p.c.w.WorkerAMQP(), p.s.AMQP))
	cmd.Stderr = out
	require.NoError(t, cmd.Start())
	p.worker = cmd
	t.Cleanup(func() {
		signalTree(cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("the worker of %s said:\n%s", p.name, out)
		}
	})
}

func hasExited(s *harness.Sidecar) bool {
	select {
	case <-s.Exited:
		return true
	default:
		return false
	}
}

// signalTree sends a signal to a process and to all its descendants.
func signalTree(pid int, sig syscall.Signal) {
	// A stopped process starts no child while the list is read.
	_ = syscall.Kill(pid, syscall.SIGSTOP)
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, file := range files {
		if status, _ := os.ReadFile(file); strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", pid)) {
			child, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			signalTree(child, sig)
		}
	}
	_ = syscall.Kill(pid, sig)
}

// signalAll sends a signal to the sidecar and to every process of the worker.
func (p *jobReplica) signalAll(sig syscall.Signal) {
	signalTree(p.s.Cmd.Process.Pid, sig)
	if !p.child {
		signalTree(p.worker.Process.Pid, sig)
	}
}

// restartSidecar waits for the end of the sidecar and starts the next one.
func (p *jobReplica) restartSidecar() {
	leasetest.Eventually(p.c.t, "the sidecar of "+p.name+" ends", func() bool { return hasExited(p.s) })
	p.startSidecar()
}

// jobFault hits a replica in the middle of a run. finish lets the run end. The result ends the fault.
type jobFault func(p *jobReplica, finish func()) (heal func())

var jobFaults = map[string]jobFault{
	"broker away": func(p *jobReplica, _ func()) func() {
		p.broker.SetDown(true)
		return func() { p.broker.SetDown(false) }
	},
	"lease store away": func(p *jobReplica, _ func()) func() {
		p.store.SetDown(true)
		return func() { p.store.SetDown(false) }
	},
	"pause": func(p *jobReplica, _ func()) func() {
		p.signalAll(syscall.SIGSTOP)
		return func() { p.signalAll(syscall.SIGCONT) }
	},
	"rolling restart": func(p *jobReplica, finish func()) func() {
		p.s.Signal(syscall.SIGTERM)
		if p.child {
			// The job needs one more second of the grace.
			sleep(time.Second)
			finish()
		}
		return p.restartSidecar
	},
	"sidecar killed": func(p *jobReplica, _ func()) func() {
		signalTree(p.s.Cmd.Process.Pid, syscall.SIGKILL)
		p.c.recordKill(p)
		return p.restartSidecar
	},
	"machine lost": func(p *jobReplica, _ func()) func() {
		p.signalAll(syscall.SIGKILL)
		p.c.recordKill(p)
		return func() {
			if p.restartSidecar(); !p.child {
				p.startWorker()
			}
		}
	},
}
