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

// tag marks a worker's processes so that they can be found later. It identifies the worker's
// sidecar and its runner (the process that started the worker). The tag is stored in the soft limit
// on file locks (RLIMIT_LOCKS), which Linux doesn't enforce. Every descendant inherits the limit,
// even if it clears its environment, closes its files and starts a new session.
//
// From the most significant bit, a tag consists of the bits 01, a 30-bit hash that identifies the
// sidecar, a 10-bit hash of the runner's start time, and the runner's 22-bit PID.
type tag uint64

const (
	pidBits    = 22
	runnerBits = 32
)

// sidecarTag returns the part of a tag that identifies a sidecar, derived from the path of its
// event socket. The hash includes the PID namespace, because sidecars in different containers may
// use the same path.
func sidecarTag(events string) tag {
	if abs, err := filepath.Abs(events); err == nil {
		events = abs
	}
	// Empty if the kernel doesn't support namespaces.
	namespace, _ := os.Readlink(filepath.Join(procRoot, "self/ns/pid"))
	return 1<<62 | tag(crc32.ChecksumIEEE([]byte(namespace+events))>>2)<<runnerBits
}

// withRunner returns the sidecar tag t combined with the PID and start time of runner, the process
// that starts the worker. It returns zero if that process has exited.
func (t tag) withRunner(runner int) tag {
	started, err := startTimeOf(runner)
	if err != nil {
		return 0
	}
	return t | tag(crc32.ChecksumIEEE([]byte(started))<<pidBits) | tag(runner)
}

// isOrphanOf reports whether a process with the tag t belongs to the given sidecar, and the process
// that started its worker has exited.
func (t tag) isOrphanOf(sidecar tag) bool {
	return t>>runnerBits == sidecar>>runnerBits && t != sidecar.withRunner(int(t&(1<<pidBits-1)))
}

// tagDescendants sets the identifying [tag] on this process, so that all processes it starts from
// now on inherit the tag.
func tagDescendants(events string) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_LOCKS, &limit); err != nil {
		return fmt.Errorf("read the limit on file locks: %w", err)
	}
	limit.Cur = uint64(sidecarTag(events).withRunner(os.Getpid()))
	if err := unix.Setrlimit(unix.RLIMIT_LOCKS, &limit); err != nil {
		return fmt.Errorf("the hard limit on file locks (ulimit -Hx) must be unlimited: %w", err)
	}
	return nil
}

// tagOf reads a process's [tag] from /proc. It returns zero if the process has no tag or has
// exited.
func tagOf(pid int) tag {
	limits, _ := os.ReadFile(filepath.Join(procRoot, strconv.Itoa(pid), "limits"))
	_, row, _ := bytes.Cut(limits, []byte("Max file locks"))
	soft, _, _ := bytes.Cut(bytes.TrimSpace(row), []byte(" "))
	n, _ := strconv.ParseUint(string(soft), 10, 64)
	return tag(n)
}
