package harness

import (
	"math/rand/v2"
	"net"
	"net/url"
	"strconv"
	"testing"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// FreeAddr returns an address that nothing listens on. Its port is below the range from which the
// kernel takes ports for clients, so no client gets it before the sidecar does.
func FreeAddr(t testing.TB) string {
	t.Helper()
	for range 1000 {
		// Node's fetch refuses the port 10080.
		addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(10_100+rand.IntN(9_900)))
		// An abstract socket reserves the port among all test processes, until the test ends.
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

// Link starts a relay to a service that the test can cut. It returns the relay and its URL.
func Link(t testing.TB, u *url.URL) (*leasetest.Link, string) {
	t.Helper()
	l := leasetest.NewLink(t, u.Host)
	via := *u
	via.Host = l.Addr()
	return l, via.String()
}

// WithHost returns the URL of a service with the sidecar's address in place of the service's.
func WithHost(service *url.URL, host string) string {
	u := *service
	u.Host = host
	return u.String()
}
