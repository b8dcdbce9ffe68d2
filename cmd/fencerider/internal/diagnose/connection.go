package diagnose

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"syscall"

	"github.com/starintel/fencerider/proxy/certs"
)

// explainTLS explains a failed TLS handshake. It returns false if err isn't a TLS error.
func (s Server) explainTLS(err error) (Problem, bool) {
	if is[tls.RecordHeaderError](err) || errors.Is(err, http.ErrSchemeMismatch) {
		return s.noTLS(), true
	}
	p := Problem{Cause: certs.Cause(err)}
	switch {
	case p.Cause == "":
		return p, false
	case is[x509.UnknownAuthorityError](err):
		p.Remedy = "save the certificate of the server's CA to a file, and put that file's path in " + s.Prefix + "CA_FILE"
	case is[x509.HostnameError](err) && s.URL.Query().Has("master_set"):
		p.Remedy = "in " + s.Setting + ", use host names that match the sentinels' certificates; " +
			"if the primary's certificate has none of those names, " +
			"have the sentinels announce the primary's host name, " +
			"with `sentinel resolve-hostnames yes` and `sentinel announce-hostnames yes`"
	case is[x509.HostnameError](err):
		p.Remedy = "use a host name that matches the server's certificate in " + s.Setting +
			", or issue a certificate for the configured host name"
	case is[*tls.CertificateVerificationError](err):
		p.Remedy = "renew the server's certificate; if its validity dates are correct, check this machine's clock"
	case s.Protocol.hasClientCertificates:
		p.Remedy = "if the server requires a client certificate, configure a trusted certificate in " + s.Prefix + "CERT_FILE and " +
			s.Prefix + "KEY_FILE " +
			"(" + s.Prefix + "CA_FILE only verifies the server); see the server's log for the reason"
	default:
		p.Remedy = "configure the server to accept TLS 1.2 or later without a client certificate; see the server's log for the reason"
	}
	if s.URL.Query().Has("skip_verify") && is[*tls.CertificateVerificationError](err) {
		p.Remedy += "; the option skip_verify has no effect"
	}
	return p, true
}

func (s Server) noTLS() Problem {
	return Problem{"the server does not speak TLS on this port",
		"use " + s.Protocol.scheme + ":// in " + s.Setting + ", or specify the server's TLS port"}
}

// explainDial explains a failure to open a connection. It returns false if err isn't a dial error.
func (s Server) explainDial(err error) (Problem, bool) {
	e, ok := errors.AsType[*net.OpError](err)
	switch {
	case !ok || e.Op != "dial":
		return Problem{}, false
	case is[*net.DNSError](err):
		return Problem{"the server's host name cannot be resolved", "check the host in " + s.Setting + ", and this machine's DNS"}, true
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, os.ErrNotExist):
		return Problem{
			"nothing is listening at the server's address",
			"start " + s.Protocol.product + " and wait until it is up, or correct the host and port in " + s.Setting,
		}, true
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
		return Problem{"this process cannot open another connection", "raise the process's open file limit (ulimit -n)"}, true
	case errors.Is(err, os.ErrPermission):
		return Problem{"this process is not permitted to connect to the server",
			"check the socket's permissions, or this machine's firewall"}, true
	}
	return Problem{"the server's host does not respond",
		"check the host in " + s.Setting + ", the network route to that host, and any firewalls or network policies"}, true
}

// isTransport reports whether err is a network failure, such as a timeout or a closed connection,
// rather than an error reply from the server.
func isTransport(err error) bool {
	return is[net.Error](err) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
