package valkeystore

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
)

// maxKnownNodes bounds the addresses whose names a [nodeDialer] remembers.
const maxKnownNodes = 1024

// nodeDialer opens connections with TLS.
//
// Sentinels and the nodes of a cluster announce IP addresses, which many certificates lack. So the certificate at such an address may
// have a host name of the URL instead. That trusts no further server: the owner of such a name can announce any primary.
type nodeDialer struct {
	// named has the addresses of the URL.
	named []string

	mu sync.Mutex
	// names has the name with which each announced address was last verified. That saves a handshake which fails.
	names map[string]string
}

func newNodeDialer(named []string) *nodeDialer {
	// The client library reorders its own list.
	return &nodeDialer{named: slices.Clone(named), names: map[string]string{}}
}

func (n *nodeDialer) dial(ctx context.Context, d *net.Dialer, config *tls.Config, addr string) (net.Conn, error) {
	dialAs := func(name string) (net.Conn, error) {
		named := config.Clone()
		named.ServerName = name
		return (&tls.Dialer{NetDialer: d, Config: named}).DialContext(ctx, "tcp", addr)
	}
	if config.ServerName != "" || !n.isAnnouncedIP(addr) {
		return dialAs(config.ServerName)
	}

	conn, err := dialAs(n.knownName(addr))
	mismatch, hasOtherNames := errors.AsType[x509.HostnameError](err)
	if !hasOtherNames {
		return conn, err
	}
	// This certificate is not verified. It only selects the name that the second handshake verifies.
	name, found := n.nameIn(mismatch.Certificate, addr)
	if !found {
		return nil, err
	}
	n.remember(addr, name)
	return dialAs(name)
}

func (n *nodeDialer) isAnnouncedIP(addr string) bool {
	return isIP(hostOf(addr)) && !slices.Contains(n.named, addr)
}

// nameIn returns a name that a certificate has, and that is enough for an announced address.
func (n *nodeDialer) nameIn(certificate *x509.Certificate, addr string) (name string, found bool) {
	if certificate.VerifyHostname(hostOf(addr)) == nil {
		return hostOf(addr), true
	}
	for _, named := range n.named {
		if host := hostOf(named); !isIP(host) && certificate.VerifyHostname(host) == nil {
			return host, true
		}
	}
	return "", false
}

// knownName returns the name to try first. An empty one stands for the address itself.
func (n *nodeDialer) knownName(addr string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.names[addr]
}

func (n *nodeDialer) remember(addr, name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.names) >= maxKnownNodes {
		clear(n.names)
	}
	n.names[addr] = name
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

func isIP(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}
