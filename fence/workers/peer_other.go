//go:build !linux || portable

package workers

import "net"

// tcpUID always fails: only Linux lists the users of sockets.
func tcpUID(_, _ *net.TCPAddr) (int, error) { return -1, errNoUser }

// tcpHalfClosed always reports false, for the same reason.
func tcpHalfClosed(_, _ *net.TCPAddr) bool { return false }
