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

// maxKnownNodes limits how many addresses a [nodeDialer] caches a certificate name for.
const maxKnownNodes = 1024

// nodeDialer opens TLS connections to Valkey nodes.
//
// Sentinels and cluster nodes announce IP addresses, which many certificates don't include. For an
// announced IP address, nodeDialer therefore also accepts a certificate that is valid for one of
// the host names in the store's URL. This doesn't extend trust to any additional server, because
// the owner of such a host name could already announce any server as the primary.
type nodeDialer struct {
	// named lists the addresses that are configured in the store's URL.
	named []string

	mu sync.Mutex
	// names maps each announced IP address to the name that its certificate was last verified
	// against. Trying that name first avoids a failed handshake.
	names map[string]string
}

func newNodeDialer(named []string) *nodeDialer {
	// Copy the addresses, because valkey-go reorders the original slice.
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
	// The certificate from the failed handshake isn't trusted. It is only used to choose the name
	// that the second handshake verifies.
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

// nameIn returns the name to verify certificate against for the announced address addr. That is the
// address's own IP if the certificate covers it, or otherwise a host name from the store's URL that
// the certificate covers.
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

// knownName returns the cached certificate name to try first for addr. If it returns "", the
// certificate is verified against the address itself.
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
