package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"syscall"

	"github.com/starintel/fencerider/proxy"
)

// Problem is the cause of a failure, and its remedy. In both, "it" is the server.
type Problem struct{ Cause, Remedy string }

// Protocol describes the URLs and the replies of one kind of server.
type Protocol struct {
	product                     string
	scheme, tlsScheme           string
	defaultPort, defaultTLSPort string
	hasClientCertificates       bool
	// replyPrefix is the start of the server's reply to [probeRequest].
	replyPrefix string
}

// The protocols of the servers.
var (
	Valkey = &Protocol{
		product: "Valkey", scheme: "valkey", tlsScheme: "valkeys", defaultPort: "6379", defaultTLSPort: "6379", hasClientCertificates: true, replyPrefix: "-",
	}
	AMQP = &Protocol{
		product: "RabbitMQ", scheme: "amqp", tlsScheme: "amqps", defaultPort: "5672", defaultTLSPort: "5671", hasClientCertificates: true, replyPrefix: "AMQP",
	}
	HTTP = &Protocol{product: "CouchDB", scheme: "http", tlsScheme: "https", defaultPort: "80", defaultTLSPort: "443", replyPrefix: "HTTP/"}

	Management = &Protocol{
		product: "RabbitMQ's management API", scheme: "http", tlsScheme: "https", defaultPort: "80", defaultTLSPort: "443", replyPrefix: "HTTP/",
	}
)

// Server is a configured server.
type Server struct {
	Protocol *Protocol
	URL      *url.URL
	// Hosts are dialled instead of the URL's host, if there are any.
	Hosts []string
	// Setting is the variable with the URL. The names of the server's other settings begin with Prefix.
	Setting, Prefix string
	// PasswordHint is the result of [PasswordHint] for the setting with the password, if that is set.
	PasswordHint string
}

// Explain returns the problem behind an error of the server. It takes up to [probeTimeout].
func (s Server) Explain(ctx context.Context, err error) Problem {
	if p := s.Recognize(err); p.Cause != "" {
		return p
	}
	return s.probe(ctx)
}

// Unreachable returns the error for a person whose connection to the server has failed. It does not repeat the text of err.
func (s Server) Unreachable(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	p, isKnown := s.explainTLS(err)
	if !isKnown {
		p, isKnown = s.explainDial(err)
	}
	if !isKnown {
		p = s.probe(ctx)
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		p.Cause = "the connection is refused, since nothing listens there"
	}
	return fmt.Errorf("cannot reach %s at %s: %s; %s", s.Protocol.product, s.URL.Host, p.Cause, p.Remedy)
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
		"check the user in " + s.Setting + ", and the password there or in " + s.Prefix + "PASSWORD" + s.PasswordHint,
	}
}

// UsesTLS reports whether the URL asks for TLS. Valkey also has the schemes redis, rediss and unix.
func (s Server) UsesTLS() bool {
	return s.URL.Scheme == s.Protocol.tlsScheme || s.URL.Scheme == "rediss"
}

// address returns where the server is dialled.
func (s Server) address() (network, address string) {
	if s.URL.Scheme == "unix" {
		return "unix", strings.TrimSpace(s.URL.Path)
	}
	port := s.Protocol.defaultPort
	if s.UsesTLS() {
		port = s.Protocol.defaultTLSPort
	}
	return "tcp", net.JoinHostPort(s.URL.Hostname(), cmp.Or(s.URL.Port(), port))
}
