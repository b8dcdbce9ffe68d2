//go:build !portable

package app

import (
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/proxy/peer"
)

// DevOnly is set on a system that lacks what the guarantees need. A sidecar then runs only under `fencerider dev`.
const DevOnly = false

// findProcess returns the process behind a worker's connection.
var findProcess = new(peer.Finder).Find

// harden protects this process's secrets from other processes of its user, such as its worker. Only root can then read its
// memory and environment or trace it, and the kernel writes no core dump. If the kernel refuses, the sidecar runs without this
// protection.
func harden() { _ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) }
