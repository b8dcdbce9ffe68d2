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

// childEnv returns the environment for a worker process. It copies the sidecar's environment,
// removes the sidecar's settings (which contain the servers' passwords), and points the worker's
// CouchDB and RabbitMQ addresses at the sidecar.
func childEnv(environ, command []string, c *config.Config) []string {
	couch, amqp := listeners(c)
	return redirectEnv(environ, command, c, couch, amqp)
}

// listeners returns the addresses of the sidecar's CouchDB and RabbitMQ listeners. A listener's
// host is empty if its server isn't configured.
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

// listenerAt returns the address and credentials that a worker needs to connect to one of the
// sidecar's listeners.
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

// redirectEnv implements [childEnv] for the given listener addresses.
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
			// Redirect these variables only if the worker runs Celery and they point at the
			// sidecar's broker. Another program may use the same names for a second broker, or to
			// bypass the sidecar on purpose.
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

// addressIfSameHost returns the worker's address if it points to the same host as the sidecar's
// upstream server, and "" otherwise. A path and credentials meant for another host may not be valid
// on the upstream server.
func addressIfSameHost(server *url.URL, address string) string {
	own, _ := redirect.Parse(address)
	host := (&url.URL{Host: own.Host}).Hostname()
	if strings.EqualFold(host, server.Hostname()) || config.IsLoopback(host) && config.IsLoopback(server.Hostname()) {
		return address
	}
	return ""
}

// isAMQPURL reports whether value is the URL of an AMQP broker.
func isAMQPURL(value string) bool {
	_, isURL := redirect.Parse(value)
	return isURL && !redirect.IsNonAMQPBroker(value)
}

// celeryBrokerVar returns the name of the environment variable from which a `celery` worker command
// takes its broker. It returns "" if the worker doesn't run Celery or no such variable is set.
func celeryBrokerVar(environ, args []string) string {
	for _, name := range redirect.CeleryCommandBrokers {
		if config.Lookup(environ, name) != "" && redirect.RunsCelery(strings.Join(args, " ")) {
			return name
		}
	}
	return ""
}
