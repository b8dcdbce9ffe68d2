//go:build !linux || portable

package workers

import "net"

// tcpUID always fails, because only Linux exposes which user owns a socket.
func tcpUID(_, _ *net.TCPAddr) (int, error) { return -1, errNoUser }

// tcpHalfClosed always reports false, because only Linux exposes the state of the peer's socket.
func tcpHalfClosed(_, _ *net.TCPAddr) bool { return false }
