//go:build !linux || portable

package proxy

import (
	"net"
	"os"
)

// peerUID returns this process's user, because this platform has no peer
// credentials. Only the socket's mode protects it.
func peerUID(net.Conn) (int, error) { return os.Getuid(), nil }
