//go:build (amd64 || arm64) && !race && !portable

package socket

import (
	"syscall"
	"unsafe"
)

const hasNonblockingCalls = true

func read(fd uintptr, p []byte) (int, error) { return raw(syscall.SYS_READ, fd, p, 0) }

func write(fd uintptr, p []byte) (int, error) { return raw(syscall.SYS_WRITE, fd, p, 0) }

func peek(fd uintptr, p []byte) (int, error) {
	return raw(syscall.SYS_RECVFROM, fd, p, syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
}

// raw makes a non-blocking system call without notifying the Go scheduler. p must not be empty.
func raw(call, fd uintptr, p []byte, flags uintptr) (int, error) {
	n, _, errno := syscall.RawSyscall6(call, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), flags, 0, 0)
	if errno != 0 {
		return -1, errno
	}
	return int(n), nil
}
