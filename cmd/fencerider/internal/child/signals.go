//go:build linux && !portable

package child

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// shells lists the names of shell programs. A shell doesn't forward signals to the commands it
// runs, so those commands must be signalled directly.
var shells = []string{"sh", "ash", "dash", "bash", "busybox", "ksh", "ksh93", "mksh", "zsh", "yash", "fish", "csh", "tcsh"}

// forkedWithoutExec is the kernel's PF_FORKNOEXEC flag, which marks a process that was forked and
// hasn't called exec.
const forkedWithoutExec = 0x40

// terminates reports whether a signal asks the worker to exit.
func terminates(s syscall.Signal) bool { return s == syscall.SIGTERM || s == syscall.SIGINT }

// member describes a live process in the worker's process group.
type member struct {
	pid, parent int
	shell       bool
	// forked is true if the process was forked without exec, like a subshell or a child in a
	// prefork worker pool.
	forked bool
	// caught and ignored are bitmasks of the signals that the process handles and ignores.
	caught, ignored uint64
}

func (m member) catches(s syscall.Signal) bool { return m.caught>>(s-1)&1 == 1 }
func (m member) ignores(s syscall.Signal) bool { return m.ignored>>(s-1)&1 == 1 }

// members lists the live processes in the worker's process group. It skips processes whose status
// can't be read; they are still killed when the whole group is killed.
func (p *process) members() []member {
	entries, _ := os.ReadDir(procRoot)
	var out []member
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		f, err := statOf(pid)
		if err != nil || len(f) <= columnCaught || f[columnGroup] != strconv.Itoa(p.pid) || isZombie(f) {
			continue
		}
		number := func(column int) uint64 {
			n, _ := strconv.ParseUint(f[column], 10, 64)
			return n
		}
		program, _ := os.Readlink(filepath.Join(procRoot, e.Name(), "exe"))
		parent, _ := strconv.Atoi(f[columnParent])
		out = append(out, member{
			pid: pid, parent: parent, shell: slices.Contains(shells, strings.TrimSuffix(filepath.Base(program), " (deleted)")),
			forked: number(columnFlags)&forkedWithoutExec != 0, caught: number(columnCaught), ignored: number(columnIgnored),
		})
	}
	return out
}

// forward sends s to the worker's main process and, if that process is a shell script, to the
// commands it runs. It doesn't signal the children of those programs, so each program controls how
// its children exit. A worker pool, for example, can let them finish their jobs.
func (p *process) forward(s syscall.Signal) {
	group := p.members()
	p.signalOne(p.pid, s)
	if i := slices.IndexFunc(group, func(m member) bool { return m.pid == p.pid }); i >= 0 {
		p.forwardBelow(group[i], group, s)
	}
}

// forwardBelow sends s to the children of parent, and then recursively to their children. It does
// so only where a parent won't forward the signal itself, which is the case for a shell and for a
// wrapper that ignores s.
func (p *process) forwardBelow(parent member, group []member, s syscall.Signal) {
	for _, m := range group {
		if m.parent != parent.pid || !parent.shell && (!parent.ignores(s) || m.forked) {
			continue
		}
		// Don't terminate a subshell, which exits by itself when its commands do. Send other
		// signals, such as SIGUSR1, only to processes that handle them, because they would kill a
		// script's other subprocesses.
		subshell := m.shell && m.forked
		if m.catches(s) || terminates(s) && !subshell {
			p.signalOne(m.pid, s)
		}
		p.forwardBelow(m, group, s)
	}
}

// signalOne sends s to a single process. If s is SIGTERM or SIGINT, it records the PID in
// p.signalled.
func (p *process) signalOne(pid int, s syscall.Signal) {
	if terminates(s) {
		p.signalled[pid] = true
	}
	_ = syscall.Kill(pid, s)
}

// forwardToLeftovers sends SIGTERM, at most once each, to the worker's processes whose parent
// exited without waiting for them. It reports whether any process remains in the worker's group.
func (p *process) forwardToLeftovers() bool {
	reapZombies()
	group := p.members()
	for _, m := range group {
		if m.parent == os.Getpid() && !p.signalled[m.pid] {
			p.signalOne(m.pid, syscall.SIGTERM)
			p.forwardBelow(m, slices.DeleteFunc(slices.Clone(group), func(m member) bool { return p.signalled[m.pid] }), syscall.SIGTERM)
		}
	}
	return len(group) > 0
}
