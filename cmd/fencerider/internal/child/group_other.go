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

// This file is for platforms without /proc and subreapers. The worker is tracked only through its
// process group, so a process that leaves the group can't be found.

// group is the process group ID of the running worker, or zero if no worker is running.
var group atomic.Int64

func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

func recordGroup(pid int) { group.Store(int64(pid)) }

func becomeSubreaper() error { return nil }

func tagDescendants(string) error { return nil }

func runnerID() (string, error) { return strconv.Itoa(os.Getpid()), nil }

// KillOrphans does nothing on this platform, which has no way to find the workers of a sidecar that
// was killed.
func KillOrphans(string, *zap.Logger) error { return nil }

// forward sends s to the worker's whole process group, as a terminal would.
func (p *process) forward(s syscall.Signal) { p.signal(s) }

// forwardToLeftovers reports whether any process remains in the worker's group. It needn't signal
// them, because on this platform the whole group has already been signalled.
func (p *process) forwardToLeftovers() bool { return syscall.Kill(-p.pid, 0) == nil }

// KillAll kills the running worker's process group, and waits up to one second for it to exit.
func KillAll() { killGroup() }

// killRemaining kills any processes that remain in the worker's process group after the worker has
// exited.
func killRemaining(log *zap.Logger) {
	if !killGroup() {
		log.Warn("processes left behind by the worker are still running after SIGKILL")
	}
}

// killGroup kills the worker's process group, and reports whether it disappeared within
// killTimeout. The wait must be limited, because zombies can't be told apart from live processes on
// this platform.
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
