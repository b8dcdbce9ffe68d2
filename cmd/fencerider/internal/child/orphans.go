//go:build linux && !portable

package child

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// runnerID returns an ID for this process, made of its PID and start time. The ID is unique until
// the machine reboots.
func runnerID() (string, error) {
	started, err := startTimeOf(os.Getpid())
	return fmt.Sprintf("%d/%s", os.Getpid(), started), err
}

// startTimeOf returns a process's start time, in kernel clock ticks. It returns an error if the
// process has exited, even if it is still a zombie.
func startTimeOf(pid int) (string, error) {
	f, err := statOf(pid)
	if err != nil {
		return "", err
	}
	if isZombie(f) {
		return "", syscall.ESRCH
	}
	return f[columnStart], nil
}

// isRunning reports whether the process identified by name, an ID from [runnerID], is still
// running.
func isRunning(name string) bool {
	pid, started, _ := strings.Cut(name, "/")
	n, err := strconv.Atoi(pid)
	if err != nil {
		return true // The ID is malformed, so assume that its process is alive.
	}
	now, err := startTimeOf(n)
	return err == nil && now == started
}

// orphans returns the PIDs of processes left over from earlier workers of the sidecar whose event
// socket is at the path events. A process is an orphan if its runner (the process that started its
// worker) was killed before it could stop the worker.
func orphans(events string) ([]int, error) {
	entries, err := os.ReadDir(procRoot)
	if err != nil {
		return nil, err
	}
	var out []int
	sidecar := sidecarTag(events)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if !tagOf(pid).isOrphanOf(sidecar) && !orphanByEnvironment(pid, events) {
			continue
		}
		if _, err := startTimeOf(pid); err == nil {
			out = append(out, pid)
		}
	}
	return out, nil
}

// orphanByEnvironment reports whether a process's environment variables identify it as an orphan.
// This catches orphans that have no [tag], because an older release started them or their resource
// limits were reset.
func orphanByEnvironment(pid int, events string) bool {
	// Fails for another user's process.
	environ, _ := os.ReadFile(filepath.Join(procRoot, strconv.Itoa(pid), "environ"))
	by, mine := "", false
	for v := range strings.SplitSeq(string(environ), "\x00") {
		if name, ok := strings.CutPrefix(v, runByEnv+"="); ok {
			by = name
		}
		mine = mine || v == eventsSocketEnv+"="+events
	}
	return mine && by != "" && !isRunning(by)
}

// KillOrphans kills the processes left behind by this sidecar's earlier workers, and returns once
// they have all exited. If they survived, they could write under the next lease. It never kills an
// ancestor of the current process.
func KillOrphans(events string, log *zap.Logger) error {
	spared := map[int]bool{}
	for pid := os.Getppid(); pid > 1 && !spared[pid]; {
		spared[pid] = true
		f, err := statOf(pid)
		if err != nil {
			break // The ancestor is in another PID namespace.
		}
		pid, _ = strconv.Atoi(f[columnParent])
	}
	tick := time.NewTicker(reapEvery)
	defer tick.Stop()
	for warned := false; ; <-tick.C {
		pids, err := orphans(events)
		if err != nil {
			return fmt.Errorf("search for processes left behind by earlier workers: %w", err)
		}
		left := pids[:0]
		for _, pid := range pids {
			if !spared[pid] {
				left = append(left, pid)
				if err := syscall.Kill(pid, syscall.SIGKILL); errors.Is(err, syscall.EPERM) {
					return fmt.Errorf("kill process %d, left behind by an earlier worker: %w", pid, err)
				}
			}
		}
		if len(left) == 0 {
			return nil
		}
		if !warned {
			warned = true
			log.Warn("killing processes left behind by an earlier worker whose sidecar was killed", zap.Ints("pids", left))
		}
	}
}
