package cli

import (
	"cmp"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/config/redirect"
)

// childEnv returns the worker's environment. It is the sidecar's environment without the sidecar's settings, which hold the
// real passwords. The worker's addresses point at the sidecar.
func childEnv(environ, command []string, c *config.Config) []string {
	couch, amqp := listeners(c)
	return redirectEnv(environ, command, c, couch, amqp)
}

// listeners returns the listeners of a sidecar for CouchDB and RabbitMQ. The host is empty for a server that is not set.
func listeners(c *config.Config) (couch, amqp redirect.Listener) {
	if u := c.CouchDBURL.Get(); u != nil {
		couch = listenerAt(c, "http", c.CouchListen, c.CouchListenCert, c.CouchLogin)
		couch.Path, couch.Prefix = "/", u.EscapedPath()
	}
	if u := c.AMQPURL.Get(); u != nil {
		amqp = listenerAt(c, "amqp", c.AMQPListen, c.AMQPListenCert, c.AMQPLogin)
		amqp.Path = u.EscapedPath()
	}
	return couch, amqp
}

// listenerAt describes a listener by its settings.
func listenerAt(c *config.Config, scheme, listen, cert, login string) redirect.Listener {
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return redirect.Listener{}
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	if cert != "" {
		scheme += "s"
	}
	l := redirect.Listener{Address: redirect.Address{Scheme: scheme, Host: net.JoinHostPort(host, port)}, LogsIn: login == "sidecar"}
	if password := c.WorkerPassword.Reveal(); l.LogsIn && password != "" {
		l.Userinfo = url.UserPassword("worker", password).String() + "@"
	}
	return l
}

// redirectEnv is [childEnv] with given listeners.
func redirectEnv(environ, command []string, c *config.Config, couch, amqp redirect.Listener) []string {
	env := slices.DeleteFunc(slices.Clone(environ), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		ofSystemd := name == "NOTIFY_SOCKET" || strings.HasPrefix(name, "WATCHDOG_")
		return name == "COUCHDB_URL" || name == "AMQP_URL" || ofSystemd || strings.HasPrefix(name, config.Prefix)
	})
	set := func(name string, to redirect.Listener, old string) {
		own, _ := redirect.Parse(old)
		env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, name+"=") })
		env = append(env, name+"="+to.Rewrite(own))
	}
	if couch.Host != "" {
		set("COUCHDB_URL", couch, addressIfSameHost(c.CouchDBURL.Get(), config.Lookup(environ, "COUCHDB_URL")))
	}
	if amqp.Host != "" {
		usual := addressIfSameHost(c.AMQPURL.Get(), config.Lookup(environ, "AMQP_URL"))
		set("AMQP_URL", amqp, usual)
		for _, name := range redirect.CeleryBrokers {
			old := config.Lookup(environ, name)
			if !redirect.IsNonAMQPBroker(old) && (old != "" || name == redirect.CeleryBroker) {
				set(name, amqp, cmp.Or(old, usual))
			}
		}
		for _, name := range redirect.CeleryCommandBrokers {
			// Another program may mean to bypass the sidecar under these names, or may have a second broker there.
			old := config.Lookup(environ, name)
			ofOwnBroker := isAMQPURL(old) && realServers(c)["AMQP_URL"].appearsIn(old, "")
			if ofOwnBroker && redirect.RunsCelery(strings.Join(command, " ")) {
				set(name, amqp, old)
			}
		}
	}
	return append(env,
		config.Prefix+"EVENTS_SOCKET="+filepath.Join(c.SocketDir, "events.sock"),
		config.Prefix+"CONTROL_SOCKET="+filepath.Join(c.SocketDir, "control.sock"))
}

// addressIfSameHost returns a worker's address only if it names the host of the sidecar's server. The path and login for another host may
// not be valid on this one.
func addressIfSameHost(server *url.URL, address string) string {
	own, _ := redirect.Parse(address)
	host := (&url.URL{Host: own.Host}).Hostname()
	if strings.EqualFold(host, server.Hostname()) || config.IsLoopback(host) && config.IsLoopback(server.Hostname()) {
		return address
	}
	return ""
}

// isAMQPURL reports whether a value is a URL of a broker that speaks AMQP.
func isAMQPURL(value string) bool {
	_, isURL := redirect.Parse(value)
	return isURL && !redirect.IsNonAMQPBroker(value)
}

// celeryBrokerVar returns the variable from which a worker's command `celery` takes its broker; empty for none.
func celeryBrokerVar(environ, args []string) string {
	for _, name := range redirect.CeleryCommandBrokers {
		if config.Lookup(environ, name) != "" && redirect.RunsCelery(strings.Join(args, " ")) {
			return name
		}
	}
	return ""
}
