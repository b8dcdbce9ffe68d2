//go:build !portable

package atomicfile

import (
	"os"

	"golang.org/x/sys/unix"
)

// exchange moves the file from to the path to. It swaps the two files if it can, so the old one may remain under the name
// from. A plain rename over a file makes ext4 flush the new one, and takes three times as long.
func exchange(from, to string) error {
	old, err := os.Lstat(to)
	isFile := err == nil && old.Mode().IsRegular()
	if isFile && unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_EXCHANGE) == nil {
		return nil
	}
	return os.Rename(from, to)
}

// keepReadersOut takes a Linux file lease, which succeeds only if nobody else has the file open. A later open blocks
// until fd is closed. The kernel then sends this process SIGIO, which the Go runtime ignores.
func keepReadersOut(fd int) bool {
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_WRLCK)
	return err == nil
}
