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

// Problem describes the cause of a failure and its remedy, as text for operators.
type Problem struct{ Cause, Remedy string }

// Protocol describes one kind of server: its URL schemes, its default ports and how it answers a
// probe.
type Protocol struct {
	product                     string
	scheme, tlsScheme           string
	defaultPort, defaultTLSPort string
	hasClientCertificates       bool
	// replyPrefix is the prefix by which this server's reply to [probeRequest] is recognized.
	replyPrefix string
}

// The protocols of the servers that Fencerider connects to.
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

// Server describes a configured server, including the names of the settings that remedies should
// mention.
type Server struct {
	Protocol *Protocol
	URL      *url.URL
	// Hosts, if not empty, lists the addresses to dial instead of the URL's host.
	Hosts []string
	// Setting is the name of the environment variable that holds the server's URL. Prefix is the
	// common prefix of the server's other variables.
	Setting, Prefix string
	// PasswordHint is the result of [PasswordHint] for the server's password setting. It is empty
	// if that setting isn't used.
	PasswordHint string
}

// Explain returns the cause and remedy for an error from the server. If the error alone is
// inconclusive, Explain probes the server, which takes up to [probeTimeout].
func (s Server) Explain(ctx context.Context, err error) Problem {
	if p := s.Recognize(err); p.Cause != "" {
		return p
	}
	return s.probe(ctx)
}

// Unreachable converts a failed connection attempt into an error for command output, with the
// server's address, the cause and a remedy. The result doesn't include the text of err.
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
		p.Cause = "connection refused (nothing is listening at that address)"
	}
	return fmt.Errorf("cannot reach %s at %s: %s; %s", s.Protocol.product, s.URL.Host, p.Cause, p.Remedy)
}

// Recognize is like [Server.Explain], but never contacts the server. It returns the zero Problem if
// the error alone doesn't identify the cause.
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
			"the lease store is reachable, but the namespace is closed or cannot be read",
			"run `fencerider recover --dry-run` to see whether the lease store has lost data, and check a sidecar's log",
		}
	}
	return Problem{}
}

// WrongLogin returns the problem for a server that refuses the sidecar's credentials.
func (s Server) WrongLogin() Problem {
	return Problem{
		s.Protocol.product + " does not know the user, or the password is wrong",
		"check the user in " + s.Setting + ", and the password in that URL or in " + s.Prefix + "PASSWORD" + s.PasswordHint,
	}
}

// UsesTLS reports whether the URL's scheme selects TLS. Valkey URLs can also use the schemes redis,
// rediss and unix, of which only rediss means TLS.
func (s Server) UsesTLS() bool {
	return s.URL.Scheme == s.Protocol.tlsScheme || s.URL.Scheme == "rediss"
}

// address returns the network and address to dial, using the protocol's default port if the URL has
// none.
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
