package diagnose

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/nodes"
	"github.com/starintel/fencerider/proxy/certs"
)

// probeTimeout limits how long a probe of a server's address can take.
const probeTimeout = 3 * time.Second

// probeRequest is a harmless request whose reply identifies the server: CouchDB sends an HTTP
// status line, RabbitMQ its AMQP protocol header, and Valkey an error.
const probeRequest = "OPTIONS / HTTP/1.0\r\n\r\n"

// probe diagnoses a connection failure by connecting to the server's address with and without TLS,
// to see what is listening there.
func (s Server) probe(ctx context.Context) Problem {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var speaksTLS bool
	var handshake sync.WaitGroup
	handshake.Go(func() { speaksTLS = s.probeTLS(ctx) })
	reply, err := s.probePlain(ctx)
	// If Valkey or RabbitMQ replied in plaintext, the port doesn't use TLS and the handshake might
	// hang, so abort it. An HTTP reply is inconclusive, because HTTPS servers may also answer
	// plaintext requests.
	if found := protocolOf(reply); found != nil && found != HTTP {
		cancel()
	}
	handshake.Wait()
	if p, ok := s.explainDial(err); ok {
		return p
	}
	own := s.Protocol.product
	switch found := protocolOf(reply); {
	case speaksTLS && !s.UsesTLS():
		return Problem{"the server expects TLS", "use " + s.Protocol.tlsScheme + ":// in " + s.Setting}
	case speaksTLS, reply == "":
		return Problem{
			"the server accepts connections, but does not respond like " + own + " would",
			"check the port in " + s.Setting + ", and whether " + own + " is starting, frozen, overloaded or behind a proxy that cannot reach it",
		}
	case found == nil || found.replyPrefix != s.Protocol.replyPrefix:
		return Problem{describe(found) + " is listening on the configured port", "correct the port in " + s.Setting}
	case s.UsesTLS():
		return s.noTLS()
	}
	return Problem{"the server responds too slowly, or not like " + own + " would",
		"check " + s.Setting + ", and the server's load and log"}
}

// protocolOf identifies the protocol of a reply to [probeRequest]. It returns nil if the protocol
// is unknown.
func protocolOf(reply string) *Protocol {
	for _, p := range []*Protocol{Valkey, AMQP, HTTP} {
		if strings.HasPrefix(reply, p.replyPrefix) {
			return p
		}
	}
	return nil
}

func describe(p *Protocol) string {
	switch p {
	case nil:
		return "another kind of server"
	case HTTP:
		return "an HTTP server"
	}
	return p.product
}

// dial connects to the server. The connection is closed when ctx is done.
func (s Server) dial(ctx context.Context) (net.Conn, error) {
	network, address := s.address()
	c, err := nodes.New(s.Hosts...).DialContext(ctx, network, address)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = c.Close() })
	}
	return c, err
}

// probePlain sends [probeRequest] without TLS and returns the first bytes of the reply, or "" if
// there is no reply. It returns an error only if it can't connect.
func (s Server) probePlain(ctx context.Context) (string, error) {
	c, err := s.dial(ctx)
	if err != nil {
		return "", err
	}
	reply := make([]byte, 16)
	_, _ = c.Write([]byte(probeRequest))
	n, _ := c.Read(reply)
	return string(reply[:n]), nil
}

// probeTLS reports whether the server speaks TLS. A handshake that fails still counts, as long as
// the server responded with TLS.
func (s Server) probeTLS(ctx context.Context) bool {
	c, err := s.dial(ctx)
	if err != nil {
		return false
	}
	err = tls.Client(c, &tls.Config{ServerName: s.URL.Hostname(), MinVersion: tls.VersionTLS12}).HandshakeContext(ctx)
	return err == nil || certs.Cause(err) != "" && !is[tls.RecordHeaderError](err)
}
