//go:build linux && !portable

package child

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// tag tells which sidecar a process works for, and which process has started its worker: the runner. The tag is kept as the
// soft limit of file locks. Linux does not enforce that limit, and every descendant inherits it, also one that clears its
// environment, closes its files and leaves its session.
//
// From the top, a tag has the bits 01, 30 bits for the sidecar, 10 of the runner's start time, and 22 for the runner's pid.
type tag uint64

const (
	pidBits    = 22
	runnerBits = 32
)

// sidecarTag is the part of a tag that names a sidecar. Containers may use one path for different sidecars, so the
// namespace of pids counts, too.
func sidecarTag(events string) tag {
	if abs, err := filepath.Abs(events); err == nil {
		events = abs
	}
	namespace, _ := os.Readlink(filepath.Join(procRoot, "self/ns/pid")) // a kernel without namespaces has none
	return 1<<62 | tag(crc32.ChecksumIEEE([]byte(namespace+events))>>2)<<runnerBits
}

// withRunner adds a runner to the tag of a sidecar. It returns zero where that process has ended.
func (t tag) withRunner(runner int) tag {
	started, err := startTimeOf(runner)
	if err != nil {
		return 0
	}
	return t | tag(crc32.ChecksumIEEE([]byte(started))<<pidBits) | tag(runner)
}

// isOrphanOf reports whether a process with this tag works for a sidecar, and its runner has ended.
func (t tag) isOrphanOf(sidecar tag) bool {
	return t>>runnerBits == sidecar>>runnerBits && t != sidecar.withRunner(int(t&(1<<pidBits-1)))
}

// tagDescendants tags this process and its future descendants.
func tagDescendants(events string) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_LOCKS, &limit); err != nil {
		return fmt.Errorf("read the limit of file locks: %w", err)
	}
	limit.Cur = uint64(sidecarTag(events).withRunner(os.Getpid()))
	if err := unix.Setrlimit(unix.RLIMIT_LOCKS, &limit); err != nil {
		return fmt.Errorf("the hard limit of file locks (ulimit -Hx) must be unlimited: %w", err)
	}
	return nil
}

// tagOf reads the tag of a process; zero where it has none or has ended.
func tagOf(pid int) tag {
	limits, _ := os.ReadFile(filepath.Join(procRoot, strconv.Itoa(pid), "limits"))
	_, row, _ := bytes.Cut(limits, []byte("Max file locks"))
	soft, _, _ := bytes.Cut(bytes.TrimSpace(row), []byte(" "))
	n, _ := strconv.ParseUint(string(soft), 10, 64)
	return tag(n)
}
