package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/config/redirect"
)

// amqpSchemes are the URL schemes accepted in a worker's RabbitMQ address. Celery uses pyamqp and
// librabbitmq to select a client library.
var amqpSchemes = []string{"amqp", "amqps", "pyamqp", "librabbitmq"}

var errNoServers = errors.New("dev needs the address of the worker's CouchDB or RabbitMQ: " +
	"set COUCHDB_URL=http://user:password@host:5984 or AMQP_URL=amqp://user:password@host:5672, or both")

// devServers holds the CouchDB and RabbitMQ addresses of a worker under `fencerider dev`. An
// address is nil if the worker doesn't use that server.
type devServers struct {
	// couch and amqp are the worker's original URLs, including any database name and options.
	couch, amqp *url.URL
	// couchRoot is the root URL of the CouchDB server, without a database name.
	couchRoot *url.URL
}

// findServers reads the worker's CouchDB and RabbitMQ addresses from the environment, and falls
// back to the sidecar's settings for a missing address. If broker is not nil, it overrides the
// worker's AMQP_URL.
func findServers(ctx context.Context, environ []string, broker *url.URL) (*devServers, error) {
	c, err := config.LoadPartial(environ)
	if err != nil {
		return nil, err
	}
	couch, couchErr := workerAddress(environ, "COUCHDB_URL", "http", "https")
	amqp, amqpErr := workerAddress(environ, "AMQP_URL", amqpSchemes...)
	amqp = cmp.Or(broker, amqp)
	if amqp == nil && amqpErr == nil && !redirect.IsNonAMQPBroker(config.Lookup(environ, redirect.CeleryBroker)) {
		amqp, amqpErr = workerAddress(environ, redirect.CeleryBroker, amqpSchemes...)
	}
	if err := errors.Join(couchErr, amqpErr); err != nil {
		return nil, usage.Wrap(err)
	}
	s := &devServers{couch: cmp.Or(couch, c.CouchDBURL.Get()), amqp: cmp.Or(amqp, c.AMQPURL.Get())}
	switch {
	case s.couch == nil && s.amqp == nil:
		return nil, usage.Wrap(errNoServers)
	case s.couch == nil:
		return s, nil
	}
	p := devParts(c)
	server, err := p.CouchAt(s.couch)
	if err != nil {
		return nil, err
	}
	defer server.Close()
	s.couchRoot, err = dev.CouchRoot(ctx, server)
	if other, responds := errors.AsType[*dev.NotCouchDBError](err); responds && !other.MayNeedTLS() {
		return nil, unavailableError("reach COUCHDB_URL", err.Error())
	} else if err != nil {
		server := p.Servers().CouchDB
		server.URL = s.couch
		return nil, cannotReach(ctx, "COUCHDB_URL", s.couch, server.Explain(ctx, err))
	}
	return s, nil
}

// reachCeleryBroker finds and checks the broker that a `celery` worker command would use. It
// returns nil if there is no such broker or if AMQP_URL is set.
//
// An error doesn't mean that the worker can't run. Celery accepts addresses that the sidecar
// doesn't, such as a URL without a host, or a failover list whose first node is down.
func reachCeleryBroker(ctx context.Context, environ, args []string) (*url.URL, error) {
	name := celeryBrokerVar(environ, args)
	if config.Lookup(environ, "AMQP_URL") != "" || !isAMQPURL(config.Lookup(environ, name)) {
		return nil, nil
	}
	broker, err := workerAddress(environ, name, amqpSchemes...)
	if err != nil {
		return nil, usage.Wrap(err)
	}
	s := &devServers{amqp: broker}
	c, err := config.LoadPartial(slices.Concat(environ, s.settings()))
	if err != nil {
		return nil, err
	}
	if err := s.reachBroker(ctx, c, name); err != nil {
		return nil, err
	}
	return broker, nil
}

// workerAddress parses the URL in the named environment variable, which must use one of the given
// schemes. It returns nil if the variable is unset.
func workerAddress(environ []string, name string, schemes ...string) (*url.URL, error) {
	text := strings.TrimSpace(config.Lookup(environ, name))
	if text == "" {
		return nil, nil
	}
	if first, ok := redirect.Parse(text); ok {
		text = first.String()
	}
	var u config.URL
	if err := u.UnmarshalText([]byte(text)); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if !slices.Contains(schemes, u.Get().Scheme) || u.Get().Host == "" {
		return nil, fmt.Errorf("%s: must be a URL such as %s://host:port", name, schemes[0])
	}
	return u.Get(), nil
}

// settings returns the sidecar settings, as NAME=value pairs, that point at the worker's servers.
func (s *devServers) settings() (out []string) {
	if s.couch != nil {
		out = append(out, config.Prefix+"COUCHDB_URL="+s.couchRoot.String())
	}
	if s.amqp != nil {
		u := *s.amqp
		u.RawQuery = ""
		if u.Scheme != "amqps" {
			u.Scheme = "amqp"
		}
		out = append(out, config.Prefix+"AMQP_URL="+u.String())
	}
	return out
}

// reachBroker returns an error if RabbitMQ can't be reached far enough to attempt a login. Without
// this check, the sidecar would keep waiting for the broker.
func (s *devServers) reachBroker(ctx context.Context, c *config.Config, variable string) error {
	if s.amqp == nil {
		return nil
	}
	p := devParts(c)
	defer p.Close()
	problem, err := p.BrokerProblem(ctx)
	if problem != nil {
		return cannotReach(ctx, variable, s.amqp, *problem)
	}
	return err
}

func devParts(c *config.Config) *app.Parts {
	p := app.New(c)
	p.UnderDev = true
	return p
}

// cannotReach returns the error for an unreachable server whose address came from the given worker
// environment variable.
func cannotReach(ctx context.Context, variable string, u *url.URL, p diagnose.Problem) error {
	if ctx.Err() != nil {
		return errInterrupted
	}
	return unavailableError("reach "+variable, u.Host+": "+p.Cause+"\n-> "+p.Remedy)
}

// workerEnv returns the worker's environment like [childEnv], but leaves the end of each URL path
// exactly as the worker had it. If the worker has no address for a server, it receives the
// credentials from the sidecar's setting for that server.
func (s *devServers) workerEnv(environ, command []string, c *config.Config) []string {
	env := slices.Clone(environ)
	for name, own := range map[string]*url.URL{"COUCHDB_URL": s.couch, "AMQP_URL": s.amqp} {
		if own != nil {
			env = append(env, name+"="+own.String())
		}
	}
	couch, amqp := listeners(c)
	couch.Path, amqp.Path = "", ""
	return redirectEnv(env, command, c, couch, amqp)
}
