//go:build linux && !portable

package child

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// preexistingChildren are the children that this process had before its first worker, for example after "exec" in a shell with background
// jobs. They belong to no worker. The variable is global, since a process has one set of children.
var preexistingChildren struct {
	sync.Mutex
	adopting bool
	pids     []int
}

// becomeSubreaper makes this process a subreaper: the new parent of every process that the worker leaves behind. Processes that have
// left the worker's group are therefore found and killed with the worker. If the kernel refuses, init becomes their parent.
// adopt fails if /proc cannot be read, because it would be unknown when all of a worker's processes are gone.
func becomeSubreaper() error {
	preexistingChildren.Lock()
	defer preexistingChildren.Unlock()
	if !preexistingChildren.adopting {
		pids, err := childrenOf(os.Getpid())
		if err != nil {
			return fmt.Errorf("read the tree of processes: %w", err)
		}
		preexistingChildren.adopting, preexistingChildren.pids = true, pids
	}
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	return nil
}

// ownGroup gives a worker its own process group, and has the kernel kill the worker together with this process.
func ownGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// recordGroup does nothing, since a subreaper finds the worker's processes by itself.
func recordGroup(int) {}

// procRoot is the mount point of procfs.
var procRoot = "/proc"

// Columns of /proc/PID/stat, counted from the first one after the process's name.
const (
	columnState   = 0
	columnParent  = 1
	columnGroup   = 2
	columnFlags   = 6
	columnThreads = 17
	columnStart   = 19
	columnIgnored = 30
	columnCaught  = 31
)

// isZombie reports whether the columns are those of a process that has exited and was not reaped yet.
func isZombie(f []string) bool { return f[columnState] == "Z" && f[columnThreads] == "1" }

// statOf returns the fields of /proc/PID/stat that follow the process name.
func statOf(pid int) ([]string, error) {
	stat, err := os.ReadFile(filepath.Join(procRoot, strconv.Itoa(pid), "stat"))
	if err != nil {
		return nil, err
	}
	// The name of the program is in parentheses and may hold any character.
	f := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(f) <= columnStart {
		return nil, fmt.Errorf("%s tells too little of process %d", procRoot, pid)
	}
	return f, nil
}

// childrenOf returns the pids of a process's children.
func childrenOf(parent int) ([]int, error) {
	entries, err := os.ReadDir(procRoot)
	if err != nil {
		return nil, err
	}
	var out []int
	seen := false
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		f, err := statOf(pid)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
			continue // it has ended
		}
		if err != nil {
			return nil, err
		}
		seen = seen || pid == parent
		if f[columnParent] == strconv.Itoa(parent) {
			out = append(out, pid)
		}
	}
	if !seen {
		return nil, fmt.Errorf("%s does not show process %d", procRoot, parent)
	}
	return out, nil
}

// leftovers returns the children that a worker has left behind. When one of them exits, its children become children of this
// process.
func leftovers() ([]int, error) {
	preexistingChildren.Lock()
	defer preexistingChildren.Unlock()
	pids, err := childrenOf(os.Getpid())
	return slices.DeleteFunc(pids, func(pid int) bool { return slices.Contains(preexistingChildren.pids, pid) }), err
}

// killLeftovers kills the children that a worker has left behind. It returns their pids, including those of zombies.
func killLeftovers() ([]int, error) {
	reapZombies()
	pids, err := leftovers()
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	return pids, err
}

// KillAll kills every process of this process's workers, and gives up after a second. It is for an immediate exit, and does
// nothing if there was no worker.
func KillAll() {
	preexistingChildren.Lock()
	adopting := preexistingChildren.adopting
	preexistingChildren.Unlock()
	if !adopting {
		return
	}
	tick := time.NewTicker(reapEvery)
	defer tick.Stop()
	for limit := time.Now().Add(killTimeout); time.Now().Before(limit); <-tick.C {
		// The children of killed processes are reparented to this one, and are killed in the next round.
		if pids, err := killLeftovers(); err == nil && len(pids) == 0 {
			return
		}
	}
}

// leftoverLogInterval is the pause between two log lines about processes that do not exit.
const leftoverLogInterval = 10 * time.Second

// killRemaining kills the processes that the worker has left behind, in whatever group or session, until none is alive. It has no time limit,
// since a process that is alive could still write.
func killRemaining(log *zap.Logger) {
	tick := time.NewTicker(reapEvery)
	defer tick.Stop()
	said := time.Now()
	for {
		pids, err := killLeftovers()
		if err == nil && len(pids) == 0 {
			return
		}
		if time.Since(said) > leftoverLogInterval {
			said = time.Now()
			log.Warn("processes that the worker left behind do not exit", zap.Ints("pids", pids), zap.Error(err))
		}
		<-tick.C
	}
}
