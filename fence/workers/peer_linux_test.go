//go:build !portable

package workers

import (
	"bufio"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPeerLookupFailureYieldsNoUser gives the kernel's table other contents. The reason is told,
// since it is the operator who must mend it.
func TestPeerLookupFailureYieldsNoUser(t *testing.T) {
	ws, err := Parse([]byte("version: 1\nworkers: [{name: a, uid: 7, leases: [{}]}]\n"))
	require.NoError(t, err)
	defer func(old []string) { tables = old }(tables)
	remote, local := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 2}
	table := filepath.Join(t.TempDir(), "tcp")
	row := " 0: " + address(remote, false) + " " + address(local, false) + " 01 0:0 0:0 0 "
	for _, tc := range []struct{ name, text, want string }{
		{table, row + "7 0 1\n", ""},
		{table, row + "8 0 1\n", ErrUnknown.Error()},
		{table, row + "me 0 1\n", "read " + table},
		{table, strings.Repeat("x", bufio.MaxScanTokenSize+1), "read " + table},
		{table + "/below", "", "open " + table},
		{table + "-absent", "", errNoUser.Error()},
	} {
		require.NoError(t, os.WriteFile(table, []byte(tc.text), 0o600))
		// A kernel without one of the families has no table of it.
		tables = []string{table + "-of-another-family", tc.name}
		w, err := ws.Admit(PeerWithUID(tcpUID(remote, local)), "")
		if (w != nil) != (tc.want == "") || w == nil && (!errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%.80q: %+v, %v, want %q", tc.text, w, err, tc.want)
		}
	}
}

func TestPeerIsHalfClosedUntilItClosesItsSocket(t *testing.T) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer func() { _ = ln.Close() }()
	client, err := net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	require.NoError(t, err)
	served, err := ln.Accept()
	require.NoError(t, err)
	defer func() { _ = served.Close() }()
	require.False(t, HalfClosed(served), "an open connection")

	require.NoError(t, client.CloseWrite())
	require.True(t, HalfClosed(served), "a closed sending side")

	require.NoError(t, client.Close())
	require.False(t, HalfClosed(served), "a closed socket")
}
