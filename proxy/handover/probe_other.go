//go:build !linux || portable

package handover

import (
	"net"
	"time"
)

// LastReceived is not known here.
func LastReceived(*net.TCPConn) time.Time { return time.Time{} }
