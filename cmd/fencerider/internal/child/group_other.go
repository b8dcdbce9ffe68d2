//go:build !linux || portable

package child

import (
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// Without /proc and subreapers, a worker is its process group. A process that leaves the group is not found.

// group is the process group of the running worker, or zero.
var group atomic.Int64

func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

func recordGroup(pid int) { group.Store(int64(pid)) }

func becomeSubreaper() error { return nil }

func tagDescendants(string) error { return nil }

func runnerID() (string, error) { return strconv.Itoa(os.Getpid()), nil }

// KillOrphans does nothing, because the workers of a killed sidecar cannot be found on this system.
func KillOrphans(string, *zap.Logger) error { return nil }

// forward signals the worker's whole group, as a terminal does.
func (p *process) forward(s syscall.Signal) { p.signal(s) }

// forwardToLeftovers reports whether the group still has a process. All of them have had the signal.
func (p *process) forwardToLeftovers() bool { return syscall.Kill(-p.pid, 0) == nil }

// KillAll kills the group of the running worker, and waits for its end for at most a second.
func KillAll() { killGroup() }

// killRemaining kills the processes that the worker has left in its group.
func killRemaining(log *zap.Logger) {
	if !killGroup() {
		log.Warn("processes that the worker left behind do not exit")
	}
}

// killGroup reports whether the group is gone in time. The wait has a limit, because a zombie looks like a living process.
func killGroup() (gone bool) {
	pid := int(group.Swap(0))
	if pid == 0 {
		return true
	}
	tick := time.NewTicker(reapEvery)
	defer tick.Stop()
	for limit := time.Now().Add(killTimeout); time.Now().Before(limit); <-tick.C {
		reapZombies()
		if syscall.Kill(-pid, syscall.SIGKILL) != nil {
			return true
		}
	}
	return false
}
