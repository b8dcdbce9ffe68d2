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

// shells are programs that do not pass a signal on to their commands.
var shells = []string{"sh", "ash", "dash", "bash", "busybox", "ksh", "ksh93", "mksh", "zsh", "yash", "fish", "csh", "tcsh"}

// forkedWithoutExec is the flag of a process that still runs the program of its parent.
const forkedWithoutExec = 0x40

// terminates reports whether a signal asks the worker to exit.
func terminates(s syscall.Signal) bool { return s == syscall.SIGTERM || s == syscall.SIGINT }

// member is a living process of the worker's group.
type member struct {
	pid, parent int
	shell       bool
	// forked is set for a subshell, and for a process of a pool.
	forked bool
	// caught and ignored have a bit for each signal.
	caught, ignored uint64
}

func (m member) catches(s syscall.Signal) bool { return m.caught>>(s-1)&1 == 1 }
func (m member) ignores(s syscall.Signal) bool { return m.ignored>>(s-1)&1 == 1 }

// members lists the worker's group. Processes that cannot be read are left out: they are killed with the rest.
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

// forward signals the worker's first process and, if that is a script, its commands. Each program decides how its own children
// exit: a pool lets them finish their jobs.
func (p *process) forward(s syscall.Signal) {
	group := p.members()
	p.signalOne(p.pid, s)
	if i := slices.IndexFunc(group, func(m member) bool { return m.pid == p.pid }); i >= 0 {
		p.forwardBelow(group[i], group, s)
	}
}

// forwardBelow signals the children of a shell, or of a wrapper that ignores the signal.
func (p *process) forwardBelow(parent member, group []member, s syscall.Signal) {
	for _, m := range group {
		if m.parent != parent.pid || !parent.shell && (!parent.ignores(s) || m.forked) {
			continue
		}
		// A subshell exits with its commands. A signal such as SIGUSR1 must not kill the tools of a script.
		subshell := m.shell && m.forked
		if m.catches(s) || terminates(s) && !subshell {
			p.signalOne(m.pid, s)
		}
		p.forwardBelow(m, group, s)
	}
}

// signalOne signals one process, and records it if the signal asks it to exit.
func (p *process) signalOne(pid int, s syscall.Signal) {
	if terminates(s) {
		p.signalled[pid] = true
	}
	_ = syscall.Kill(pid, s)
}

// forwardToLeftovers signals, once each, the processes whose parent has exited without waiting for them. It reports whether
// the group still has a process.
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
