//go:build unix

package socket

import (
	"errors"
	"syscall"
)

func peek(fd uintptr) State {
	var one [1]byte
	switch n, _, err := syscall.Recvfrom(int(fd), one[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT); {
	case errors.Is(err, syscall.EAGAIN), errors.Is(err, syscall.EINTR):
		return Quiet
	case err == nil && n > 0:
		return Readable
	case err == nil, errors.Is(err, syscall.ECONNRESET):
		return HungUp
	}
	return Broken
}
