package app

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/url"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/fence/nodes"
	"github.com/starintel/fencerider/proxy/certs"
)

// broker holds the URL and TLS configuration for connecting to RabbitMQ. The URL is nil if RabbitMQ
// isn't configured.
type broker struct {
	url *url.URL
	tls *tls.Config
}

// broker builds the RabbitMQ URL and TLS configuration from the settings.
func (p *Parts) broker() (broker, error) {
	t, err := p.clientTLS("RabbitMQ", certs.RabbitMQClient, p.AMQPCertFile, p.AMQPKeyFile, p.AMQPCAFile)
	return broker{withPassword(p.AMQPURL, p.AMQPPassword), t}, err
}

// BrokerProblem tries to connect to RabbitMQ, and returns a diagnosis if that fails. A refused
// login doesn't count as a problem.
func (p *Parts) BrokerProblem(ctx context.Context) (*diagnose.Problem, error) {
	b, err := p.broker()
	if err != nil {
		return nil, err
	}
	return doctor.ReachBroker(ctx, doctor.Options{AMQP: b.url, AMQPTLS: b.tls, AMQPHosts: p.AMQPHosts, Servers: p.Servers()}), nil
}

// brokerAddress returns the host and port of an AMQP URL. If the URL has no port, it uses 5672 for
// amqp and 5671 for amqps.
func brokerAddress(u *url.URL) string {
	usual := map[string]string{"amqp": "5672", "amqps": "5671"}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), usual[u.Scheme]))
}

// brokerDialCheck returns a function that checks whether RabbitMQ's port accepts connections. The
// function dials the host in u, or one of hosts if any are given. For an amqps URL it also
// completes the TLS handshake.
func brokerDialCheck(u *url.URL, tc *tls.Config, hosts ...string) func(context.Context) error {
	all := nodes.New(hosts...)
	addr := brokerAddress(u)
	if u.Scheme == "amqps" {
		if tc == nil {
			tc = &tls.Config{MinVersion: tls.VersionTLS12}
		}
		tc = tc.Clone()
		tc.ServerName = u.Hostname()
	}
	return func(ctx context.Context) error {
		c, err := all.Dial(ctx, "tcp", addr, func(ctx context.Context, c net.Conn) (net.Conn, error) {
			if u.Scheme != "amqps" {
				return c, nil
			}
			return certs.Handshake(ctx, c, tc, certs.RefusalTimeout)
		})
		if err != nil {
			return err
		}
		if err := c.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	}
}
