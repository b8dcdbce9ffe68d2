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

// tables are where the kernel lists the TCP sockets of a network namespace.
var tables = []string{"/proc/net/tcp", "/proc/net/tcp6"}

// The states of a socket in the kernel's tables. A socket in one of the two states finWait has closed its sending side.
const (
	established = "01"
	finWait1    = "04"
	finWait2    = "05"
)

// socketRow is the part of a socket's row that names its owner. The inode is 0 once no process has the socket open.
type socketRow struct {
	uid   int
	inode string
}

// tcpUID returns the user of the socket whose own address is remote and whose other end is local. A closed socket stays
// listed for a while, but without its user.
func tcpUID(remote, local *net.TCPAddr) (int, error) {
	row, err := findSocket(remote, local, established)
	if err != nil {
		return -1, err
	}
	return row.uid, nil
}

// tcpHalfClosed reports whether such a socket has closed its sending side, and a process still has it open.
func tcpHalfClosed(remote, local *net.TCPAddr) bool {
	row, err := findSocket(remote, local, finWait1, finWait2)
	return err == nil && row.inode != "0"
}

// findSocket looks for a socket that is in one of some states.
func findSocket(remote, local *net.TCPAddr, states ...string) (socketRow, error) {
	for _, name := range tables {
		row, err := find(name, remote, local, states)
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, errNoUser) {
			return row, err
		}
	}
	return socketRow{}, errNoUser
}

// find is findSocket for one of the kernel's tables.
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
		// sl local_address rem_address st queues timers retransmits uid timeout inode ...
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
