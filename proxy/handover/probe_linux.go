//go:build !portable

package handover

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// LastReceived returns the time at which the kernel last received data on c, whether or not that
// data has been read. It returns the zero time if the kernel doesn't provide this information.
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
