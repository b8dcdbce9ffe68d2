// Package peer finds the process at the other end of a local TCP connection, and tells when that process has ended.
//
// This package may change with any version: other programs must not import it.
//
// It reads /proc, so it sees only processes of the same user and the same PID namespace; root sees those of all users.
// Whenever it is in doubt, a process has not ended.
package peer

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"

	"github.com/prometheus/procfs"

	"github.com/starintel/fencerider/fence"
)

// initPID adopts the processes whose parent has ended, unless a supervisor has asked for them.
const initPID = 1

// process implements [fence.Process]. One goroutine at a time may call Ended.
type process struct {
	proc procfs.FS
	// found is the process as it was found. Its start tells it from a later process with the same number.
	found procfs.ProcStat
	// ancestors are the processes that have started it. One of them may have the same start, to the kernel's tick.
	ancestors []int
	// latest is the latest start of any process when this one was first seen gone; zero before. A process that starts
	// later is a new worker's.
	latest uint64
}

// Find returns the process at the other end of a connection; nil where it cannot be seen.
func Find(c net.Conn) fence.Process {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	socket, ok := socketOf(proc, c)
	if !ok {
		return nil
	}
	all, err := proc.AllProcs()
	if err != nil {
		return nil
	}
	// Children inherit the socket of their parent, and may end earlier.
	var oldest *process
	for _, p := range all {
		if p.PID == os.Getpid() {
			continue
		}
		files, _ := p.FileDescriptorTargets() // those of other users cannot be read
		if !slices.Contains(files, socket) {
			continue
		}
		stat, err := p.Stat()
		if err == nil && (oldest == nil || stat.Starttime < oldest.found.Starttime) {
			oldest = &process{proc: proc, found: stat}
		}
	}
	if oldest == nil {
		return nil
	}
	oldest.ancestors = ancestorsOf(proc, oldest.found)
	return oldest
}

// ancestorsOf returns the parent of a process, that one's parent, and so on.
func ancestorsOf(proc procfs.FS, stat procfs.ProcStat) (all []int) {
	for stat.PPID > 0 && !slices.Contains(all, stat.PPID) {
		all = append(all, stat.PPID)
		parent, err := proc.Proc(stat.PPID)
		if err == nil {
			stat, err = parent.Stat()
		}
		if err != nil {
			break
		}
	}
	return all
}

// socketOf returns the name that the other end of a connection has among the files of its process.
func socketOf(proc procfs.FS, c net.Conn) (string, bool) {
	own, isTCP := c.LocalAddr().(*net.TCPAddr)
	other, bothTCP := c.RemoteAddr().(*net.TCPAddr)
	if !isTCP || !bothTCP {
		return "", false
	}
	is := func(a *net.TCPAddr, ip net.IP, port uint64) bool { return port == uint64(a.Port) && a.IP.Equal(ip) }
	//nolint:staticcheck // netlink would be faster, but the unit for systemd forbids that address family
	for _, list := range []func() (procfs.NetTCP, error){proc.NetTCP, proc.NetTCP6} {
		sockets, _ := list() // a machine may lack IPv6
		for _, s := range sockets {
			if s.Inode != 0 && is(other, s.LocalAddr, s.LocalPort) && is(own, s.RemAddr, s.RemPort) {
				return fmt.Sprintf("socket:[%d]", s.Inode), true
			}
		}
	}
	return "", false
}

// Ended implements [fence.Process]. The children of a pool may go on with their jobs when their parent has ended.
func (p *process) Ended() bool {
	if p.runs() {
		return false
	}
	all, err := p.proc.AllProcs()
	if err != nil {
		return false
	}
	stats, latest := map[int]procfs.ProcStat{}, p.found.Starttime
	for _, o := range all {
		if stat, err := o.Stat(); err == nil && !dead(stat) {
			stats[o.PID], latest = stat, max(latest, stat.Starttime)
		}
	}
	if p.latest == 0 {
		p.latest = latest
	}
	for _, o := range stats {
		if p.mayHaveLeft(o, stats[o.PPID]) {
			return false
		}
	}
	return true
}

// runs reports whether the process itself may still be there.
func (p *process) runs() bool {
	now, err := p.proc.Proc(p.found.PID)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	stat, err := now.Stat()
	return err != nil || stat.Starttime == p.found.Starttime && !dead(stat)
}

// mayHaveLeft reports whether o may be an orphan of the process. parent is the parent that o has at present.
func (p *process) mayHaveLeft(o, parent procfs.ProcStat) bool {
	sameGroup := o.PGRP == p.found.PGRP
	meanwhile := o.Starttime >= p.found.Starttime && o.Starttime <= p.latest && !slices.Contains(p.ancestors, o.PID)
	adopted := o.PPID == initPID || parent.PGRP != o.PGRP
	return sameGroup && meanwhile && adopted
}

// dead reports whether all threads of a process have exited, and only its parent has not noticed.
func dead(stat procfs.ProcStat) bool { return stat.State == "Z" && stat.NumThreads <= 1 }
