//go:build !linux

package fixedtarget

import (
	"net"
)

// network is the machine, where the system tells no more.
func network(*net.TCPListener) (string, error) { return "machine", nil }
