//go:build !portable

package fixedtarget

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// control runs a function on the descriptor of a connection or a listener.
func control(c syscall.Conn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = raw.Control(func(fd uintptr) { inner = f(int(fd)) })
	return errors.Join(err, inner)
}

// networkNamespaceID returns a name for the network namespace of a listener that no other namespace ever has. Processes outside of the namespace
// cannot reach the listener on a loopback address, and no process in it outlives the machine's boot.
func networkNamespaceID(ln *net.TCPListener) (string, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read the boot id: %w", err)
	}
	var cookie uint64
	err = control(ln, func(fd int) (err error) {
		cookie, err = unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
		return err
	})
	name := fmt.Sprint(cookie)
	if err != nil {
		// Kernels before 5.14 have no such number. The number of the file can be used again for another namespace, which then counts
		// as the same one.
		if name, err = os.Readlink("/proc/self/ns/net"); err != nil {
			return "", fmt.Errorf("read the network namespace: %w", err)
		}
	}
	return strings.TrimSpace(string(boot)) + "/" + name, nil
}
