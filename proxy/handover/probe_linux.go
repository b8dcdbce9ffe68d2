package handover

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// LastHeard returns when the last bytes of a connection arrived at this machine, even if nobody has read them yet. Where that is not
// known, it is long ago, so that nothing follows from it.
func LastHeard(c *net.TCPConn) (at time.Time) {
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
