package diagnose

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/url"
	"strings"

	"github.com/starintel/fencerider/proxy"
)

// Problem is the cause of a failure, and its remedy. In both, "it" is the server.
type Problem struct{ Cause, Remedy string }

// Protocol describes the URLs and the replies of one kind of server.
type Protocol struct {
	product               string
	scheme, tlsScheme     string
	usualPort, usualTLS   string
	hasClientCertificates bool
	// reply is the start of the server's reply to [probeRequest].
	reply string
}

// The protocols of the servers.
var (
	Valkey = &Protocol{
		product: "Valkey", scheme: "valkey", tlsScheme: "valkeys", usualPort: "6379", usualTLS: "6379", hasClientCertificates: true, reply: "-",
	}
	AMQP = &Protocol{
		product: "RabbitMQ", scheme: "amqp", tlsScheme: "amqps", usualPort: "5672", usualTLS: "5671", hasClientCertificates: true, reply: "AMQP",
	}
	HTTP = &Protocol{product: "CouchDB", scheme: "http", tlsScheme: "https", usualPort: "80", usualTLS: "443", reply: "HTTP/"}
)

// Server is a configured server.
type Server struct {
	Protocol *Protocol
	URL      *url.URL
	// Hosts are dialled instead of the URL's host, if there are any.
	Hosts []string
	// Setting is the variable with the URL. The names of the server's other settings begin with Prefix.
	Setting, Prefix string
}

// Explain returns the problem behind an error of the server. It takes up to [probeTime].
func (s Server) Explain(ctx context.Context, err error) Problem {
	if p := s.Recognize(err); p.Cause != "" {
		return p
	}
	return s.probe(ctx)
}

// Recognize is [Server.Explain] without a call to the server. The result is zero if the error alone does not show the problem.
func (s Server) Recognize(err error) Problem {
	if errors.Is(err, proxy.ErrLoginRefused) {
		return s.WrongLogin()
	}
	for _, explain := range []func(error) (Problem, bool){s.explainTLS, s.explainStore, s.explainStatus, s.explainDial} {
		if p, ok := explain(err); ok {
			return p
		}
	}
	if s.Protocol == Valkey && !isTransport(err) {
		return Problem{
			"the lease store answers, but its namespace is closed or cannot be read",
			"`fencerider recover --dry-run` says whether it has lost data; also read the log of a sidecar",
		}
	}
	return Problem{}
}

// WrongLogin is the problem of a server that refuses the sidecar's credentials.
func (s Server) WrongLogin() Problem {
	return Problem{
		s.Protocol.product + " does not know the user, or the password is wrong",
		"check the user in " + s.Setting + ", and the password there or in " + s.Prefix + "PASSWORD",
	}
}

// usesTLS reports whether the URL asks for TLS. Valkey also has the schemes redis, rediss and unix.
func (s Server) usesTLS() bool {
	return s.URL.Scheme == s.Protocol.tlsScheme || s.URL.Scheme == "rediss"
}

// address returns where the server is dialled.
func (s Server) address() (network, address string) {
	if s.URL.Scheme == "unix" {
		return "unix", strings.TrimSpace(s.URL.Path)
	}
	port := s.Protocol.usualPort
	if s.usesTLS() {
		port = s.Protocol.usualTLS
	}
	return "tcp", net.JoinHostPort(s.URL.Hostname(), cmp.Or(s.URL.Port(), port))
}
