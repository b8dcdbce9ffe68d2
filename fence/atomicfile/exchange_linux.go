//go:build !portable

package atomicfile

import (
	"os"

	"golang.org/x/sys/unix"
)

// exchange atomically moves the file at the path from to the path to. Where possible it swaps the
// two files, which leaves the old file at the path from. Swapping is faster: a plain rename over an
// existing file makes ext4 flush the new file, and takes three times as long.
func exchange(from, to string) error {
	old, err := os.Lstat(to)
	isFile := err == nil && old.Mode().IsRegular()
	if isFile && unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_EXCHANGE) == nil {
		return nil
	}
	return os.Rename(from, to)
}

// keepReadersOut tries to take a Linux file lease on fd, and reports whether it succeeded. The
// lease is granted only if nobody else has the file open. Any later open blocks until fd is closed,
// and makes the kernel send this process a SIGIO, which the Go runtime ignores.
func keepReadersOut(fd int) bool {
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_WRLCK)
	return err == nil
}
