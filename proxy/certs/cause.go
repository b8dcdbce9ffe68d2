package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"strings"
	"time"
)

// Cause returns a short description of a TLS or certificate error, or "" for any other error. The
// description never includes the address that was dialed.
func Cause(err error) string {
	if e, ok := errors.AsType[x509.HostnameError](err); ok {
		if names := namesOf(e.Certificate); names != "" {
			return "the server's certificate does not match its host name; it is valid for: " + names
		}
		return "the server's certificate lists no host names or IP addresses"
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return invalidReason(e)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "the server's certificate is signed by an authority that is not trusted"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "the server's certificate is not valid"
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "the server does not speak TLS"
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "remote error" {
		if strings.Contains(e.Err.Error(), "certificate") || strings.Contains(e.Err.Error(), "authority") {
			return "the server does not accept the sidecar's certificate"
		}
		return "the server aborted the TLS handshake"
	}
	return ""
}

// invalidReason describes why a server's certificate is invalid.
func invalidReason(e x509.CertificateInvalidError) string {
	switch {
	case e.Reason != x509.Expired:
		return "the server's certificate chain is not valid for TLS server authentication"
	case time.Now().Before(e.Cert.NotBefore):
		return "the server's certificate is not valid before " + e.Cert.NotBefore.Format(time.DateOnly)
	}
	return "the server's certificate expired on " + e.Cert.NotAfter.Format(time.DateOnly)
}

// maxNames is the maximum number of a certificate's host names that an error message lists.
const maxNames = 5

// namesOf returns a comma-separated list of the DNS names and IP addresses that a certificate is
// valid for, truncated to maxNames.
func namesOf(c *x509.Certificate) string {
	names := append([]string(nil), c.DNSNames...)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) > maxNames {
		names = append(names[:maxNames], "and others")
	}
	return strings.Join(names, ", ")
}
