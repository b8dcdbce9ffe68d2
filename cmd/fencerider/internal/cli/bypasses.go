package cli

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/config/redirect"
)

// defaultPorts maps each URL scheme that a worker may use for CouchDB or RabbitMQ to its default
// port.
var defaultPorts = map[string]string{
	"http": "80", "https": "443", redirect.CeleryCouchDB: "5984",
	"amqp": "5672", "pyamqp": "5672", "librabbitmq": "5672", "amqps": "5671",
}

// optionName matches the "--broker=" part of a command-line argument such as --broker=URL.
var optionName = regexp.MustCompile(`^[\w.-]+=`)

// realServer describes an upstream CouchDB or RabbitMQ server, which workers should reach only
// through the sidecar.
type realServer struct {
	nodes []redirect.Node
	// prefix is the server's URL path prefix, if it shares its host with other services.
	prefix string
	// stem matches the names of environment variables that typically configure this server. port is
	// the port that clients use if none is configured.
	stem *regexp.Regexp
	port string
}

// realServers returns the configured upstream servers, keyed by the environment variable that gives
// the worker the sidecar's address for each: COUCHDB_URL or AMQP_URL.
func realServers(c *config.Config) map[string]realServer {
	nodes := func(u *url.URL, cluster []string) []redirect.Node {
		return nodesAt(strings.Join(append([]string{u.Host}, cluster...), ","), defaultPorts[u.Scheme])
	}
	all := map[string]realServer{}
	if u := c.CouchDBURL.Get(); u != nil {
		prefix := strings.TrimSuffix(u.EscapedPath(), "/")
		all["COUCHDB_URL"] = realServer{nodes: nodes(u, c.CouchDBHosts), prefix: prefix, stem: redirect.CouchDBStem, port: "5984"}
	}
	if u := c.AMQPURL.Get(); u != nil {
		all["AMQP_URL"] = realServer{nodes: nodes(u, c.AMQPHosts), stem: redirect.RabbitMQStem, port: defaultPorts[u.Scheme]}
	}
	return all
}

// nodesAt parses a list of hosts and normalizes them for comparison. Hosts without a port get the
// given port, and loopback names become 127.0.0.1.
func nodesAt(hosts, port string) []redirect.Node {
	nodes := redirect.ParseNodes(hosts)
	for i, n := range nodes {
		nodes[i].Port = cmp.Or(n.Port, port)
		if n.Host == "localhost" || n.Host == "::1" {
			nodes[i].Host = "127.0.0.1"
		}
	}
	return nodes
}

// appearsIn reports whether value contains an address of the server. port is assumed for a bare
// host name, which has neither a scheme nor a port.
func (s realServer) appearsIn(value, port string) bool {
	isNode := func(n redirect.Node) bool { return slices.Contains(s.nodes, n) }
	return slices.ContainsFunc(redirect.Split(value), func(piece string) bool {
		a, isURL := redirect.Parse(piece)
		if !isURL {
			return slices.ContainsFunc(nodesAt(piece, port), isNode)
		}
		ofScheme, known := defaultPorts[strings.ToLower(a.Scheme)]
		return known && strings.HasPrefix(a.Path+"/", s.prefix+"/") && slices.ContainsFunc(nodesAt(a.Host, ofScheme), isNode)
	})
}

// portFor returns the port that a worker would combine with the host name in the environment
// variable named host. It returns "" if the port can't be inferred.
func (s realServer) portFor(env []string, host string) string {
	if !redirect.IsHostVariable(host) {
		return ""
	}
	for _, v := range env {
		if name, value, _ := strings.Cut(v, "="); redirect.IsPortOf(host, name) && value != "" {
			return value
		}
	}
	if s.stem.MatchString(redirect.Stem(host)) {
		return s.port
	}
	return ""
}

// findReferences returns the names of the environment variables that contain an address of the
// server. It adds an entry for the worker's command line if an argument contains such an address.
func (s realServer) findReferences(env, args []string) (places []string) {
	for _, v := range env {
		name, value, _ := strings.Cut(v, "=")
		hasOwnWarning := name == redirect.CeleryBackend && redirect.IsCouchDBBackend(value)
		if !hasOwnWarning && !strings.EqualFold(name, "NO_PROXY") && s.appearsIn(value, s.portFor(env, name)) {
			places = append(places, name)
		}
	}
	if slices.ContainsFunc(args, func(arg string) bool { return s.appearsIn(optionName.ReplaceAllString(arg, ""), "") }) {
		places = append(places, "command line")
	}
	return places
}

// warnAboutBypasses logs a warning if the worker's environment or arguments let it connect to
// CouchDB or RabbitMQ directly, bypassing the sidecar. It never logs the values, because they may
// contain passwords.
func warnAboutBypasses(log *zap.Logger, c *config.Config, env, args []string) {
	// Celery's CouchDB result backend isn't redirected to the sidecar. Its result documents contain
	// no key, so the sidecar would refuse them.
	if redirect.IsCouchDBBackend(config.Lookup(env, redirect.CeleryBackend)) {
		log.Warn("Celery's result backend writes to CouchDB without fencing, "+
			"so a task that lost its lease can overwrite the result of its retry",
			zap.String("variable", redirect.CeleryBackend))
	}
	if name := celeryBrokerVar(env, args); name != "" && c.AMQPURL.Get() != nil {
		value := config.Lookup(env, name)
		own, _ := redirect.Parse(value)
		sidecar, _ := redirect.Parse(config.Lookup(env, "AMQP_URL"))
		if own.Host != sidecar.Host && !redirect.IsNonAMQPBroker(value) {
			log.Warn("Celery's broker variable does not point at the sidecar, so its tasks will run without leases",
				zap.String("variable", name), zap.String("use_instead", redirect.CeleryBroker))
		}
	}
	for usual, s := range realServers(c) {
		if places := s.findReferences(env, args); places != nil {
			log.Warn("the worker has a direct address of CouchDB or RabbitMQ; "+
				"writes to that address bypass the sidecar and are not fenced",
				zap.String("in", strings.Join(places, ", ")), zap.String("use_instead", usual))
		}
	}
}
