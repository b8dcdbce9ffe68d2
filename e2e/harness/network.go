package harness

import (
	"math/rand/v2"
	"net"
	"net/url"
	"strconv"
	"testing"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// FreeAddr returns a loopback address that nothing is listening on. The port is below the kernel's
// ephemeral range, so an outgoing connection can't take it before the caller starts listening.
func FreeAddr(t testing.TB) string {
	t.Helper()
	for range 1000 {
		// Start above port 10080, which Node's fetch refuses to connect to.
		addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(10_100+rand.IntN(9_900)))
		// Listening on an abstract Unix socket named after the address reserves the port against
		// other test processes until this test finishes.
		reserved, err := net.Listen("unix", "@fencerider-test-"+addr)
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = reserved.Close() })
		if ln, err := net.Listen("tcp", addr); err == nil {
			_ = ln.Close()
			return addr
		}
	}
	t.Fatal("no port is free")
	return ""
}

// Link starts a TCP proxy to the service at u, so that the test can cut the connection. It returns
// the proxy and the URL that reaches the service through the proxy.
func Link(t testing.TB, u *url.URL) (*leasetest.Link, string) {
	t.Helper()
	l := leasetest.NewLink(t, u.Host)
	via := *u
	via.Host = l.Addr()
	return l, via.String()
}

// WithHost returns the service's URL with its host and port replaced by host, which is typically a
// sidecar's address.
func WithHost(service *url.URL, host string) string {
	u := *service
	u.Host = host
	return u.String()
}
