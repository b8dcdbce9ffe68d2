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

// runnerID returns a name for this process that is unique until the machine reboots.
func runnerID() (string, error) {
	started, err := startTimeOf(os.Getpid())
	return fmt.Sprintf("%d/%s", os.Getpid(), started), err
}

// startTimeOf returns the start time of a process, in the kernel's ticks. It returns an error for a process that has exited, also
// for a zombie.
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

// isRunning reports whether the process with a name from [runnerID] still runs.
func isRunning(name string) bool {
	pid, started, _ := strings.Cut(name, "/")
	n, err := strconv.Atoi(pid)
	if err != nil {
		return true // it is not known whose name that is
	}
	now, err := startTimeOf(n)
	return err == nil && now == started
}

// orphans returns the processes of a sidecar's earlier workers whose runner was killed before it could stop them.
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

// orphanByEnvironment recognizes an orphan without a [tag]: one of an earlier release, or one whose limits were reset.
func orphanByEnvironment(pid int, events string) bool {
	environ, _ := os.ReadFile(filepath.Join(procRoot, strconv.Itoa(pid), "environ")) // that of another user cannot be read
	by, mine := "", false
	for v := range strings.SplitSeq(string(environ), "\x00") {
		if name, ok := strings.CutPrefix(v, runByEnv+"="); ok {
			by = name
		}
		mine = mine || v == eventsSocketEnv+"="+events
	}
	return mine && by != "" && !isRunning(by)
}

// KillOrphans kills the processes that earlier workers of the sidecar have left behind, and returns when all of them are gone. They would
// otherwise write under the next lease. It spares the ancestors of this process.
func KillOrphans(events string, log *zap.Logger) error {
	spared := map[int]bool{}
	for pid := os.Getppid(); pid > 1 && !spared[pid]; {
		spared[pid] = true
		f, err := statOf(pid)
		if err != nil {
			break // it belongs to another namespace
		}
		pid, _ = strconv.Atoi(f[columnParent])
	}
	tick := time.NewTicker(reapEvery)
	defer tick.Stop()
	for said := false; ; <-tick.C {
		pids, err := orphans(events)
		if err != nil {
			return fmt.Errorf("look for what earlier workers have left: %w", err)
		}
		left := pids[:0]
		for _, pid := range pids {
			if !spared[pid] {
				left = append(left, pid)
				if err := syscall.Kill(pid, syscall.SIGKILL); errors.Is(err, syscall.EPERM) {
					return fmt.Errorf("kill process %d, which an earlier worker has left: %w", pid, err)
				}
			}
		}
		if len(left) == 0 {
			return nil
		}
		if !said {
			said = true
			log.Warn("an earlier worker whose sidecar was killed has left processes, they are killed", zap.Ints("pids", left))
		}
	}
}
