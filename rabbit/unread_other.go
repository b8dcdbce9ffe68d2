//go:build !linux

package rabbit

import "net"

// unread returns how many bytes wait in a socket. This system does not tell, so an acknowledgement
// waits only for results that the sidecar has begun to read.
func unread(net.Conn) int { return 0 }
