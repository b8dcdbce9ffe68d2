//go:build !linux || portable

package handover

import (
	"net"
	"time"
)

// LastHeard is not known here.
func LastHeard(*net.TCPConn) time.Time { return time.Time{} }
