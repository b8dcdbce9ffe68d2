//go:build !failpoint

package failpoint

// Enabled reports whether failpoints are compiled into this build.
const Enabled = false

// Hit does nothing in a production build.
func Hit(string) {}
