//go:build !linux || portable

package fixedtarget

import (
	"net"
)

// network returns one name for the whole machine, because this platform has no
// network namespaces.
func network(*net.TCPListener) (string, error) { return "machine", nil }
