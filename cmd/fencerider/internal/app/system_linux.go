//go:build !portable

package app

import (
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/proxy/peer"
)

// DevOnly is true on platforms that lack the operating system features that Fencerider's guarantees
// depend on. On those platforms, a sidecar runs only under `fencerider dev`.
const DevOnly = false

// findProcess returns the process at the other end of a worker's connection.
var findProcess = new(peer.Finder).Find

// harden protects this process's secrets from other processes of the same user, such as the worker.
// Afterwards, only root can trace the process or read its memory and environment, and the kernel
// writes no core dumps. If the system call fails, the sidecar runs without this protection.
func harden() { _ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) }
