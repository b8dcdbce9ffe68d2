//go:build !linux || portable

package atomicfile

import "os"

// exchange puts a file in the place of another one.
func exchange(from, to string) error { return os.Rename(from, to) }

// keepReadersOut reports false: only Linux tells whether somebody else has a file open.
func keepReadersOut(int) bool { return false }
