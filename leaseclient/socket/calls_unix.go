//go:build unix && (race || portable || !linux || !(amd64 || arm64))

package socket

import "syscall"

// These are the ordinary system calls. The race detector needs them, to see that a read follows a write.

const hasNonblockingCalls = true

func read(fd uintptr, p []byte) (int, error) { return syscall.Read(int(fd), p) }

func write(fd uintptr, p []byte) (int, error) { return syscall.Write(int(fd), p) }

func peek(fd uintptr, p []byte) (int, error) {
	n, _, err := syscall.Recvfrom(int(fd), p, syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	return n, err
}
