//go:build !linux || portable

package atomicfile

import "os"

// exchange replaces the destination file with the source file, using a plain rename.
func exchange(from, to string) error { return os.Rename(from, to) }

// keepReadersOut always reports false, because only Linux can detect whether another process has a
// file open.
func keepReadersOut(int) bool { return false }
