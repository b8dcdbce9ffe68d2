package suggest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// pool is the command of `exec`, and takes the signals for the workers in the test's process. At SIGTERM its subprocess
// says "spared", unless it has got the signal, too. The command then waits for a line, which says that the workers have stopped.
const pool = `mkfifo "$1/$$"; (read -r line <"$1/$$"; echo spared) & exec 3>"$1/$$"
trap 'exec 3>&-; wait; echo asked; read -r line <"$1/stopped"; exit 0' TERM; echo start; wait`

// supervised is a sidecar under `exec`, with the workers of its command.
type supervised struct {
	*site
	sidecar *harness.Sidecar
	out     *harness.Output
	stopped *os.File
	// stops stop the workers of the present command.
	stops    []func()
	restarts int
}

func (s *site) startSupervised(settings ...string) *supervised {
	s.t.Helper()
	p, dir := &supervised{site: s, out: &harness.Output{}}, s.t.TempDir()
	fifo := filepath.Join(dir, "stopped")
	require.NoError(s.t, syscall.Mkfifo(fifo, 0o600))
	var err error
	p.stopped, err = os.OpenFile(fifo, os.O_RDWR, 0)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = p.stopped.Close() })
	p.sidecar = s.w.StartWith(*build, p.out, []string{"exec", "--grace", "5m", "--", "sh", "-c", pool, "sh", dir}, slices.Concat(settings, patient)...)
	p.awaitStart()
	return p
}

// hasLogged reports whether the present command has printed a word.
func (p *supervised) hasLogged(word string) bool {
	return strings.Count(p.out.String(), word) > p.restarts
}

func (p *supervised) awaitStart() {
	leasetest.EventuallyIn(p.t, harness.FaultTimeout, "exec starts the worker", func() bool { return p.hasLogged("start") })
}

// manualWorker returns a worker whose steps the test takes.
func (p *supervised) manualWorker() *worker {
	k, stop := p.connect(p.sidecar)
	p.stops = append(p.stops, stop)
	return k
}

// startApplication starts the application's own worker.
func (p *supervised) startApplication() {
	p.stops = append(p.stops, p.startWorker(orders, 0, p.sidecar, p.queuesOf(nil)))
}

func (p *supervised) stopWorkers() {
	for _, stop := range p.stops {
		stop()
	}
	p.stops = nil
}

// awaitJobs waits for the end of jobs, and restarts the workers whenever `exec` restarts its command.
func (p *supervised) awaitJobs(jobs []job) {
	leasetest.EventuallyIn(p.t, harness.FaultTimeout, "the jobs beside "+string(p.neighbour)+" end", func() bool {
		if p.hasLogged("asked") {
			p.logf("exec restarts the worker")
			p.stopWorkers()
			p.letExit(1)
			p.restarts++
			p.awaitStart()
			p.startApplication()
		}
		return !slices.ContainsFunc(jobs, func(j job) bool { return !p.hasEnded(j) })
	})
}

func (p *supervised) letExit(commands int) {
	_, err := p.stopped.WriteString(strings.Repeat("\n", commands))
	require.NoError(p.t, err)
}

// stop ends the workers and the sidecar. A restart may be under way, so more than one command may ask to exit.
func (p *supervised) stop() {
	p.stopWorkers()
	p.letExit(4)
	p.sidecar.SignalAndWait(syscall.SIGTERM)
}
