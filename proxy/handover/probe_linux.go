//go:build !portable

package handover

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// LastReceived returns when the last bytes of a connection arrived at this machine, even if nobody has read them yet. If that is
// unknown, it returns the zero time.
func LastReceived(c *net.TCPConn) (at time.Time) {
	now := time.Now()
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				at = now.Add(-time.Duration(info.Last_data_recv) * time.Millisecond)
			}
		})
	}
	return at
}
