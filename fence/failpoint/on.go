//go:build failpoint

package failpoint

import (
	"os"
	"path/filepath"
	"time"
)

// Enabled reports whether failpoints are compiled into this build.
const Enabled = true

// DirVariable is the environment variable that holds the directory in which tests create the files
// that arm and release failpoints.
const DirVariable = "FENCERIDER_TEST_FAILPOINTS"

// poll is how often a goroutine that is blocked at a failpoint checks for the release file.
const poll = 2 * time.Millisecond

// Hit blocks if the named failpoint is armed. A test arms the failpoint for a single hit by
// creating the file "<name>.armed". Hit renames that file to "<name>.hit" to signal the test, and
// returns once the file "<name>.release" exists.
func Hit(name string) {
	dir := os.Getenv(DirVariable)
	if dir == "" {
		return
	}
	at := filepath.Join(dir, name)
	// The rename can succeed only once, so only one goroutine blocks even if several get here.
	if err := os.Rename(at+".armed", at+".hit"); err != nil {
		return
	}
	for {
		if _, err := os.Stat(at + ".release"); err == nil {
			return
		}
		<-time.After(poll)
	}
}
