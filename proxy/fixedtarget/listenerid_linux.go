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

// control calls f with the file descriptor of a connection or listener.
func control(c syscall.Conn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = raw.Control(func(fd uintptr) { inner = f(int(fd)) })
	return errors.Join(err, inner)
}

// networkNamespaceID returns an ID for ln's network namespace that is unique across namespaces and
// reboots. The ID determines which processes can reach a loopback listener: processes outside the
// namespace can't, and no process inside it survives a reboot.
func networkNamespaceID(ln *net.TCPListener) (string, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read the boot ID: %w", err)
	}
	var cookie uint64
	err = control(ln, func(fd int) (err error) {
		cookie, err = unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
		return err
	})
	name := fmt.Sprint(cookie)
	if err != nil {
		// Kernels before 5.14 don't support SO_NETNS_COOKIE, so fall back to the namespace's inode
		// number. The kernel may reuse that number for another namespace, and the two are then
		// treated as the same.
		if name, err = os.Readlink("/proc/self/ns/net"); err != nil {
			return "", fmt.Errorf("read the network namespace: %w", err)
		}
	}
	return strings.TrimSpace(string(boot)) + "/" + name, nil
}
