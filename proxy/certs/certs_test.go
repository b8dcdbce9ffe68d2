package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// serve answers TLS with a certificate, or anything else with text, and returns the address.
func serve(t *testing.T, c *tls.Config) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	t.Cleanup(func() { _ = ln.Close(); <-done })
	go func() {
		defer close(done)
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			if c != nil {
				_ = tls.Server(conn, c).Handshake()
			} else {
				_, _ = conn.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			}
			_ = conn.Close()
		}
	}()
	return ln.Addr().String()
}

// slowConn is a connection whose writes take a while.
type slowConn struct{ net.Conn }

func (s slowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Second) // virtual time
	return s.Conn.Write(b)
}

// TestSlowServerRefusalIsDetected has a server that refuses a client without a certificate later than a
// repeated check waits.
func TestSlowServerRefusalIsDetected(t *testing.T) {
	ca, now := leasetest.NewAuthority(t), time.Now()
	pair := ca.Issue("server").Pair
	clock := func() time.Time { return now }
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		go func() {
			_ = tls.Server(slowConn{server}, &tls.Config{
				Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert, MinVersion: tls.VersionTLS13, Time: clock,
			}).Handshake()
			_ = server.Close()
		}()
		c, err := Handshake(t.Context(), client, &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1", MinVersion: tls.VersionTLS13, Time: clock}, time.Minute)
		if err == nil {
			_ = c.Close()
		}
		assert.Equal(t, "the server does not accept the sidecar's certificate", Cause(err), "%v", err)
	})
}

func TestTheCauseOfARefusalIsNamed(t *testing.T) {
	ca, stranger := leasetest.NewAuthority(t), leasetest.NewAuthority(t)
	with := func(a *leasetest.Authority, change func(c *x509.Certificate)) *tls.Config {
		return &tls.Config{Certificates: []tls.Certificate{a.Issue("server", change).Pair}, MinVersion: tls.VersionTLS12}
	}
	nothing := func(*x509.Certificate) {}
	for name, tc := range map[string]struct {
		server *tls.Config
		want   string
	}{
		"expired": {with(ca, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }), "expired on " + time.Now().Add(-time.Minute).Format(time.DateOnly)},
		"not yet valid": {with(ca, func(c *x509.Certificate) {
			c.NotBefore = time.Now().Add(time.Hour)
			c.NotAfter = time.Now().Add(2 * time.Hour)
		}), "is not valid before"},
		"another name": {with(ca, func(c *x509.Certificate) { c.IPAddresses, c.DNSNames = nil, []string{"couch.internal"} }), "valid for: couch.internal"},
		"a stranger":   {with(stranger, nothing), "an authority that is not trusted"},
		"no TLS":       {nil, "does not speak TLS"},
		"well":         {with(ca, nothing), ""},
	} {
		c, err := tls.Dial("tcp", serve(t, tc.server), &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12})
		if err == nil {
			_ = c.Close()
		}
		if got := Cause(err); (tc.want == "") != (got == "") || !strings.Contains(got, tc.want) || strings.Contains(got, "127.0.0.1") {
			t.Errorf("%s: %q of %v", name, got, err)
		}
	}
}

func TestWarningIsLoggedBeforeCertificateExpires(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	w := NewWatch(Options{WarnBefore: 10 * day, Logger: zap.New(core), Now: func() time.Time { return now }})
	ends := func(in time.Duration) *x509.Certificate { return &x509.Certificate{NotAfter: now.Add(in)} }
	w.Record(CouchDB, ends(30*day))
	w.Record(API, ends(5*day))
	w.Record(API, ends(5*day)) // each handshake shows it
	if n := logs.FilterMessageSnippet("expires soon").Len(); n != 1 || logs.Len() != 1 {
		t.Errorf("%d lines: %v", logs.Len(), logs.All())
	}
	now = now.Add(6 * day)
	w.warnIfExpiring(API)
	if logs.FilterMessageSnippet("has expired").Len() != 1 {
		t.Errorf("the log has the wrong warnings: %v", logs.All())
	}
	// A new certificate is another matter.
	w.Record(API, ends(90*day))
	w.warnIfExpiring(API)
	if logs.Len() != 2 {
		t.Errorf("the log has the wrong warnings: %v", logs.All())
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(w)
	assert.NoError(t, testutil.GatherAndCompare(registry, strings.NewReader(`
# HELP fencerider_certificate_days_left Days until a TLS certificate expires, by holder. Negative once it has expired.
# TYPE fencerider_certificate_days_left gauge
fencerider_certificate_days_left{holder="api"} 90
fencerider_certificate_days_left{holder="couchdb"} 24
`)))
}
