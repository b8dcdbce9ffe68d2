package valkeystore

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// startTLSSentinel starts a sentinel that announces a primary by its IP address, and returns the sentinel's port for TLS.
func startTLSSentinel(t *testing.T, ca *leasetest.Authority, shown leasetest.Certificate, primaryPort string) string {
	t.Helper()
	n := &server{port: freePort(t), dir: t.TempDir()}
	tlsPort := freePort(t)
	conf := filepath.Join(n.dir, "sentinel.conf")
	text := fmt.Sprintf("bind 127.0.0.1\nport %s\ndir %s\n", n.port, n.dir) +
		fmt.Sprintf("tls-port %s\ntls-cert-file %s\ntls-key-file %s\n", tlsPort, shown.CertFile, shown.KeyFile) +
		fmt.Sprintf("tls-ca-cert-file %s\ntls-auth-clients no\ntls-replication yes\n", ca.File) +
		fmt.Sprintf("sentinel monitor fence 127.0.0.1 %s 1\n", primaryPort)
	require.NoError(t, os.WriteFile(conf, []byte(text), 0o600))
	n.args = []string{conf, "--sentinel"}
	n.start(t)
	t.Cleanup(n.kill)
	return tlsPort
}

func TestPrimaryBehindSentinelNeedsNoAddressInItsCertificate(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	shown := issue(ca, "localhost", time.Now().Add(time.Hour))
	_, primary := tlsServer(t, ca, shown)
	sentinel := startTLSSentinel(t, ca, shown, primary)

	s := openStore(t, "valkeys://localhost:"+sentinel+"?master_set=fence", asShipped, func(o *Options) {
		o.MinReplicas = -1
		o.TLS = &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}
	})

	initStore(t, s, 4)
	everyOperation(t, s, testIdentity("a"), 4)
}

func TestAnnouncedAddressIsVerifiedByItselfOrByANameOfTheURL(t *testing.T) {
	t.Parallel()
	ca, stranger := leasetest.NewAuthority(t), leasetest.NewAuthority(t)
	hour := time.Now().Add(time.Hour)
	for name, c := range map[string]struct {
		shown leasetest.Certificate
		// host is that of the dialled address. isInURL is set if the URL has that address.
		host    string
		isInURL bool
		failure string
	}{
		"its own address":            {shown: issue(ca, "127.0.0.1", hour), host: "127.0.0.1"},
		"a later name of the URL":    {shown: issue(ca, "b.example", hour), host: "127.0.0.1"},
		"a wildcard":                 {shown: issue(ca, "*.pods.example", hour), host: "127.0.0.1"},
		"another name":               {shown: issue(ca, "shop.example", hour), host: "127.0.0.1", failure: "127.0.0.1"},
		"another address of the URL": {shown: issue(ca, "127.0.0.2", hour), host: "127.0.0.1", failure: "127.0.0.1"},
		"another authority":          {shown: issue(stranger, "b.example", hour), host: "127.0.0.1", failure: "unknown authority"},
		"an expired certificate":     {shown: issue(ca, "a.example", hour.Add(-2*time.Hour)), host: "127.0.0.1", failure: "expired"},
		"an address of the URL":      {shown: issue(ca, "b.example", hour), host: "127.0.0.1", isInURL: true, failure: "127.0.0.1"},
		"an announced name":          {shown: issue(ca, "b.example", hour), host: "localhost", failure: "not localhost"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, port := tlsServer(t, ca, c.shown)
			addr := net.JoinHostPort(c.host, port)
			named := []string{"a.example:1", "b.example:1", "c.pods.example:1", "127.0.0.2:1"}
			if c.isInURL {
				named = append(named, addr)
			}
			nodes := newNodeDialer(named)

			for range 2 {
				conn, err := nodes.dial(t.Context(), &net.Dialer{}, &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}, addr)

				if c.failure != "" {
					assert.ErrorContains(t, err, c.failure)
					continue
				}
				require.NoError(t, err)
				require.NoError(t, conn.Close())
			}
		})
	}
}

func TestAnnouncedAddressMayChangeItsCertificate(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	_, port := tlsServer(t, ca, issue(ca, "127.0.0.1", time.Now().Add(time.Hour)))
	addr := net.JoinHostPort("127.0.0.1", port)
	nodes := newNodeDialer([]string{"a.example:1"})
	nodes.remember(addr, "a.example")

	conn, err := nodes.dial(t.Context(), &net.Dialer{}, &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}, addr)

	require.NoError(t, err)
	require.NoError(t, conn.Close())
}
