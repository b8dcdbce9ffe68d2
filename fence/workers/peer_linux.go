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
	"slices"
	"strconv"
	"strings"
)

// tables lists the files in which the kernel exposes the TCP sockets of the current network
// namespace.
var tables = []string{"/proc/net/tcp", "/proc/net/tcp6"}

// TCP states as encoded in /proc/net/tcp. A socket in state finWait1 or finWait2 has shut down its
// sending side.
const (
	established = "01"
	finWait1    = "04"
	finWait2    = "05"
)

// socketRow holds the ownership columns of a row in /proc/net/tcp. inode is "0" once no process has
// the socket open.
type socketRow struct {
	uid   int
	inode string
}

// tcpUID returns the UID that owns the peer's socket, which is bound to remote and connected to
// local. It considers only established connections, because the kernel lists a closed socket for a
// while longer, but without its owner.
func tcpUID(remote, local *net.TCPAddr) (int, error) {
	row, err := findSocket(remote, local, established)
	if err != nil {
		return -1, err
	}
	return row.uid, nil
}

// tcpHalfClosed reports whether the peer's socket has shut down its sending side but is still open
// in some process.
func tcpHalfClosed(remote, local *net.TCPAddr) bool {
	row, err := findSocket(remote, local, finWait1, finWait2)
	return err == nil && row.inode != "0"
}

// findSocket searches the kernel's IPv4 and IPv6 tables for a socket that is bound to remote,
// connected to local, and in one of the given states.
func findSocket(remote, local *net.TCPAddr, states ...string) (socketRow, error) {
	for _, name := range tables {
		row, err := find(name, remote, local, states)
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, errNoUser) {
			return row, err
		}
	}
	return socketRow{}, errNoUser
}

// find is like [findSocket], but searches only the table in the named file.
func find(name string, remote, local *net.TCPAddr, states []string) (socketRow, error) {
	f, err := os.Open(name)
	if err != nil {
		return socketRow{}, err
	}
	defer func() { _ = f.Close() }()
	wide := strings.HasSuffix(name, "6")
	own, other := address(remote, wide), address(local, wide)
	if own == "" || other == "" {
		return socketRow{}, errNoUser
	}
	s := bufio.NewScanner(f)
	for s.Scan() {
		// The columns are: sl local_address rem_address st queues timers retransmits uid timeout
		// inode, and others.
		p := strings.Fields(s.Text())
		if len(p) > 9 && p[1] == own && p[2] == other && slices.Contains(states, p[3]) {
			uid, err := strconv.Atoi(p[7])
			if err != nil {
				return socketRow{}, fmt.Errorf("read %s: %w", name, err)
			}
			return socketRow{uid: uid, inode: p[9]}, nil
		}
	}
	if err := s.Err(); err != nil {
		return socketRow{}, fmt.Errorf("read %s: %w", name, err)
	}
	return socketRow{}, errNoUser
}

// address formats a as it appears in /proc/net/tcp, or in /proc/net/tcp6 if wide is set: as 32-bit
// words in native byte order, in hexadecimal. It returns an empty string if the address doesn't fit
// that table's IP version.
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
