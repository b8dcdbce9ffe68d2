//go:build !linux || portable

package handover

import (
	"net"
	"time"
)

// LastReceived always returns the zero time, because this platform doesn't report when data arrived
// on a connection.
func LastReceived(*net.TCPConn) time.Time { return time.Time{} }
