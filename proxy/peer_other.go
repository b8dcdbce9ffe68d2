//go:build !linux || portable

package proxy

import (
	"net"
	"os"
)

// peerUID returns this process's own user ID, because peer credentials aren't available on this
// platform. The socket is then protected only by its file mode.
func peerUID(net.Conn) (int, error) { return os.Getuid(), nil }
