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
			return "its certificate is for other names: " + names
		}
		return "its certificate names no host"
	}
	if e, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return invalidReason(e)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "its certificate is signed by an authority that is not trusted"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "its certificate is not valid"
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return "it does not speak TLS"
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "remote error" {
		if strings.Contains(e.Err.Error(), "certificate") || strings.Contains(e.Err.Error(), "authority") {
			return "it does not accept the sidecar's certificate"
		}
		return "it ends the TLS handshake"
	}
	return ""
}

// invalidReason describes why a server's certificate is invalid.
func invalidReason(e x509.CertificateInvalidError) string {
	switch {
	case e.Reason != x509.Expired:
		return "its certificate may not be used for this"
	case time.Now().Before(e.Cert.NotBefore):
		return "its certificate is not valid before " + e.Cert.NotBefore.Format(time.DateOnly)
	}
	return "its certificate has expired on " + e.Cert.NotAfter.Format(time.DateOnly)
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
