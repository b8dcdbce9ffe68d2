//go:build !portable

package workers

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
)

// tables are where the kernel lists the TCP sockets of a network namespace.
var tables = []string{"/proc/net/tcp", "/proc/net/tcp6"}

// tcpUID finds the socket whose own address is remote and whose other end is local.
func tcpUID(remote, local *net.TCPAddr) (int, error) {
	for _, name := range tables {
		uid, err := find(name, remote, local)
		if err == nil {
			return uid, nil
		}
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, errNoUser) {
			return -1, err
		}
	}
	return -1, errNoUser
}

// established is the state of an open socket. A closed socket stays listed for a
// while, but without its user.
const established = "01"

// find returns the user of a socket from one of the kernel's tables.
func find(name string, remote, local *net.TCPAddr) (int, error) {
	f, err := os.Open(name)
	if err != nil {
		return -1, err
	}
	defer func() { _ = f.Close() }()
	wide := strings.HasSuffix(name, "6")
	own, other := address(remote, wide), address(local, wide)
	if own == "" || other == "" {
		return -1, errNoUser
	}
	s := bufio.NewScanner(f)
	for s.Scan() {
		// sl local_address rem_address st queues timers retransmits uid ...
		p := strings.Fields(s.Text())
		if len(p) > 7 && p[1] == own && p[2] == other && p[3] == established {
			uid, err := strconv.Atoi(p[7])
			if err != nil {
				return -1, fmt.Errorf("read %s: %w", name, err)
			}
			return uid, nil
		}
	}
	if err := s.Err(); err != nil {
		return -1, fmt.Errorf("read %s: %w", name, err)
	}
	return -1, errNoUser
}

// address writes an address as the kernel does: words of four bytes in the machine's
// own order, in hexadecimal. It is empty for one that the table cannot hold.
func address(a *net.TCPAddr, wide bool) string {
	ip := a.IP.To4()
	if wide {
		ip = a.IP.To16()
	}
	if ip == nil {
		return ""
	}
	words := make([]byte, len(ip))
	for i := 0; i < len(ip); i += 4 {
		binary.BigEndian.PutUint32(words[i:], binary.NativeEndian.Uint32(ip[i:i+4]))
	}
	return fmt.Sprintf("%s:%04X", strings.ToUpper(hex.EncodeToString(words)), a.Port)
}
