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

// preexistingChildren records the children that this process already had before it started its
// first worker. For example, a shell's background jobs become our children if the shell runs us
// with "exec". They don't belong to any worker, and must not be killed. The variable is global
// because the set of children is process-wide.
var preexistingChildren struct {
	sync.Mutex
	adopting bool
	pids     []int
}

// becomeSubreaper makes this process a subreaper, so that it becomes the parent of every process
// that the worker orphans. Even processes that have left the worker's group can then be found and
// killed along with the worker. If the kernel refuses, orphans are reparented to init as usual.
//
// It returns an error if /proc can't be read, because there would then be no way to tell when all
// of a worker's processes have exited.
func becomeSubreaper() error {
	preexistingChildren.Lock()
	defer preexistingChildren.Unlock()
	if !preexistingChildren.adopting {
		pids, err := childrenOf(os.Getpid())
		if err != nil {
			return fmt.Errorf("read the process tree: %w", err)
		}
		preexistingChildren.adopting, preexistingChildren.pids = true, pids
	}
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	return nil
}

// ownGroup returns process attributes that put the worker in its own process group, and make the
// kernel kill the worker if this process dies.
func ownGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// recordGroup does nothing on Linux, where this process is a subreaper and can find the worker's
// processes without knowing their group.
func recordGroup(int) {}

// procRoot is the mount point of procfs.
var procRoot = "/proc"

// Indexes of the fields in /proc/PID/stat, where index 0 is the first field after the process name.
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

// isZombie reports whether the /proc/PID/stat fields f describe a process that has exited but
// hasn't been reaped yet.
func isZombie(f []string) bool { return f[columnState] == "Z" && f[columnThreads] == "1" }

// statOf returns the fields of /proc/PID/stat that follow the process name.
func statOf(pid int) ([]string, error) {
	stat, err := os.ReadFile(filepath.Join(procRoot, strconv.Itoa(pid), "stat"))
	if err != nil {
		return nil, err
	}
	// The process name is enclosed in parentheses and can contain any character, so search for the
	// last closing parenthesis.
	f := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(f) <= columnStart {
		return nil, fmt.Errorf("%s has too few stat fields for process %d", procRoot, pid)
	}
	return f, nil
}

// childrenOf returns the PIDs of a process's direct children.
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
			continue // The process has exited in the meantime.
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

// leftovers returns the PIDs of the worker's processes that are now direct children of this
// process. When one of them exits, its own children are reparented to this process, and a later
// call returns them.
func leftovers() ([]int, error) {
	preexistingChildren.Lock()
	defer preexistingChildren.Unlock()
	pids, err := childrenOf(os.Getpid())
	return slices.DeleteFunc(pids, func(pid int) bool { return slices.Contains(preexistingChildren.pids, pid) }), err
}

// killLeftovers sends SIGKILL to the child processes that a worker has left behind. It returns
// their PIDs, including those of zombies.
func killLeftovers() ([]int, error) {
	reapZombies()
	pids, err := leftovers()
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	return pids, err
}

// KillAll kills all worker processes and their descendants, and gives up after one second. Use it
// when this process must exit immediately. It does nothing if no worker was ever started.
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

// leftoverLogInterval is the interval between warnings about leftover processes that still haven't
// exited after SIGKILL.
const leftoverLogInterval = 10 * time.Second

// killRemaining kills all processes that the worker has left behind, whatever their process group
// or session, and waits until they have exited. It has no timeout, because any surviving process
// could still write.
func killRemaining(log *zap.Logger) {
	tick := time.NewTicker(reapEvery)
	defer tick.Stop()
	lastWarning := time.Now()
	for {
		pids, err := killLeftovers()
		if err == nil && len(pids) == 0 {
			return
		}
		if time.Since(lastWarning) > leftoverLogInterval {
			lastWarning = time.Now()
			log.Warn("processes left behind by the worker are still running after SIGKILL", zap.Ints("pids", pids), zap.Error(err))
		}
		<-tick.C
	}
}
