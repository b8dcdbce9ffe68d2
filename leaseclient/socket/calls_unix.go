//go:build unix && (race || portable || !linux || !(amd64 || arm64))

package socket

import "syscall"

// This file uses the standard syscall wrappers instead of raw system calls. The race detector needs
// the wrappers to see that a socket read happens after the corresponding write.

const hasNonblockingCalls = true

func read(fd uintptr, p []byte) (int, error) { return syscall.Read(int(fd), p) }

func write(fd uintptr, p []byte) (int, error) { return syscall.Write(int(fd), p) }

func peek(fd uintptr, p []byte) (int, error) {
	n, _, err := syscall.Recvfrom(int(fd), p, syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	return n, err
}
