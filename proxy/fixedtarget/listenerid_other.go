//go:build !linux || portable

package fixedtarget

import (
	"net"
)

// networkNamespaceID returns a constant ID for the whole machine, because this platform has no
// network namespaces.
func networkNamespaceID(*net.TCPListener) (string, error) { return "machine", nil }
