package inject

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config/redirect"
)

// server describes how to recognize the address of CouchDB or RabbitMQ in a worker's environment
// variables.
type server struct {
	title, option string
	// address matches a URL of this server after its credentials have been removed.
	address *regexp.Regexp
	// stem matches the name prefix of variables that hold this server's host. port is the server's
	// default port, on which the sidecar listens too.
	stem *regexp.Regexp
	port string
}

var (
	// servers describes CouchDB and RabbitMQ, keyed by the variable that the chart's sidecar.yaml
	// uses for each address.
	servers = map[string]server{
		"COUCHDB_URL": {
			"CouchDB", "couchdb-env",
			regexp.MustCompile(`(?i)\bhttps?://(?:[^/\s]*:[56]984\b|[\w-]*couch(?:db)?(?:\.[\w.-]+)?(?::443|:80)?(?:[/\s]|$))`),
			redirect.CouchDBStem, "5984",
		},
		"AMQP_URL": {"RabbitMQ", "amqp-env", regexp.MustCompile(`(?i)\b(?:py)?amqps?://[^/\s]*`), redirect.RabbitMQStem, "5672"},
	}
	userinfo = regexp.MustCompile(`://\S*@`)
	// urlName matches variable names that suggest a URL.
	urlName = regexp.MustCompile(`(?i)(ur[li]|dsn|connection_?string)$`)
	// credentialName matches variable names that suggest a username or password, including
	// camel-case names.
	credentialName = regexp.MustCompile(`(?i:(^|[_.-]|mq|db|couch|rabbit|amqp)(user|login|pass|pwd?)|user_?name|passw(or)?d)(?i:_?file)?$|` +
		`[a-z](User|Login|Pass|Pwd)$`)
)

const (
	sidecarIP = "127.0.0.1"
	// sidecarHost is the prefix of every host:port address on which the sidecar listens.
	sidecarHost = sidecarIP + ":"
)

// pointsToSidecar reports whether value is a URL with the sidecar's loopback address.
func pointsToSidecar(value string) bool {
	a, _ := redirect.Parse(value)
	return strings.HasPrefix(a.Host, sidecarHost)
}

// appearsIn reports whether value contains a URL of this server that bypasses the sidecar.
func (s server) appearsIn(value string) bool {
	found := s.address.FindAllString(userinfo.ReplaceAllString(value, "://"), -1)
	return slices.ContainsFunc(found, func(address string) bool { return !strings.Contains(address, "://"+sidecarHost) })
}

// findVariables returns the names of the variables whose values are URLs of this server. It appends
// usual, which is the name of the server's standard variable, such as AMQP_URL. It fails if the
// URLs point at different hosts.
func (s server) findVariables(env variables, usual string) ([]string, error) {
	var names, hosts, expandedHosts []string
	for _, v := range env.items() {
		a, ok := redirect.Parse(v.str("value"))
		if ok && (v.str("name") == usual || s.appearsIn(a.Scheme+"://"+a.Host)) {
			expanded, _ := redirect.Parse(env.values[v.str("name")])
			names, hosts = append(names, v.str("name")), append(hosts, a.Host)
			expandedHosts = append(expandedHosts, cmp.Or(strings.TrimSuffix(expanded.Host, ":"+s.port), a.Host))
		}
	}
	if len(slices.Compact(hosts)) > 1 && len(slices.Compact(expandedHosts)) > 1 {
		return nil, fmt.Errorf("%s point at different %s hosts, but a sidecar can proxy only one; "+
			"choose the variables to redirect with --%s",
			strings.Join(names, " and "), s.title, s.option)
	}
	return append(names, usual), nil
}

// addressVariables returns the worker's environment variables that should be redirected from server
// s to the sidecar. Each entry has the form NAME or NAME=/path.
func (w *workload) addressVariables(worker node, s server, usual string) ([]string, error) {
	env := variablesOf(worker)
	switch chosen := w.option(s.option); {
	case chosen == "none":
		return nil, nil
	case chosen != "":
		names := strings.Split(chosen, ",")
		return names, s.checkNoCredentials(env, names)
	}
	names, err := s.findVariables(env, usual)
	if err != nil {
		return nil, err
	}
	names = append(names, w.additionalVariables(env, s, names)...)
	if usual != "AMQP_URL" {
		return names, nil
	}
	brokers, err := w.celeryBrokers(worker)
	for _, name := range brokers {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names, err
}

// checkNoCredentials returns an error if a variable that the user chose to redirect seems to hold a
// username or password instead of an address.
func (s server) checkNoCredentials(env variables, chosen []string) error {
	for _, name := range chosen {
		name = strings.TrimSpace(name)
		if _, isURL := env.urlIn(name); credentialName.MatchString(name) && !strings.Contains(name, "=") && !isURL {
			return fmt.Errorf("--%s lists %s, which looks like a username or password; list only variables that hold a URL, host or port, "+
				"or write %[2]s=/ if it really holds a URL", s.option, name)
		}
	}
	return nil
}

// redirect rewrites the worker's addresses of server s to point at the sidecar. It preserves
// database names and virtual hosts, and removes credentials.
func (w *workload) redirect(worker node, s server, usual node) error {
	names, err := w.addressVariables(worker, s, usual.str("name"))
	if err != nil {
		return err
	}
	standard, _ := redirect.Parse(usual.str("value"))
	listener := redirect.Listener{Address: redirect.Address{Scheme: standard.Scheme, Host: standard.Host}, LogsIn: true}
	// firstShown is the first URL that is visible in the manifest. If Celery's broker URL isn't
	// visible, this URL is the best guess for its virtual host.
	var firstShown *redirect.Address
	// Redirect the port variables first. A value that comes from a secret isn't visible, and it is
	// treated as a host instead of a URL only if it has a matching port variable.
	addresses := w.redirectPorts(worker, s, names)
	env := variablesOf(worker)
	for _, name := range addresses {
		name, path, hasPath := strings.Cut(name, "=")
		old := worker.get("env").named(name)
		own, shown := env.urlIn(name)
		ofCelery := slices.Contains(redirect.CeleryBrokers, name)
		mayBeHost := !hasPath && !ofCelery && name != usual.str("name")
		foundAsHost := w.option(s.option) == "" && s.isHostVariable(env, name)
		switch {
		case mayBeHost && (foundAsHost || env.isKnownHost(name)):
			w.redirectHost(worker, env, s, name)
			continue
		case hasPath:
			own.Path, own.Options = path, ""
		case shown:
			firstShown = cmp.Or(firstShown, &own)
		case ofCelery && firstShown != nil && !old.get("valueFrom").exists():
			own = *firstShown
		default:
			own = standard
			if base, rest := cutBase(env.values[name]); base != "" && strings.HasPrefix(rest, "/") {
				own.Path = rest
			}
			if old.exists() || ofCelery {
				w.warn("%s now points at the sidecar, but the manifest doesn't show its original address; "+
					"if that address includes a database or virtual host, specify it with --%s %s=/NAME",
					name, s.option, name)
			}
			if mayBeHost && env.hasHost(name) || env.isOpaque(name) && redirect.IsHostVariable(name) {
				w.warn("%s was set to the sidecar's URL; if the worker expects a host name there, "+
					"run inject on the original manifest with --%s %[1]s,%[3]s",
					name, s.option, portNameFor(name))
			}
		}
		if name == redirect.CeleryBackend && !shown && usual.str("name") == "COUCHDB_URL" {
			own.Scheme = redirect.CeleryCouchDB
		}
		w.setVariable(worker, name, listener.Rewrite(own))
	}
	w.reportRedirects(worker, s, addresses)
	return nil
}

// urlIn parses the value of the named variable as a URL. References such as $(HOST) are expanded
// only if the value can't be parsed without expanding them.
func (env variables) urlIn(name string) (redirect.Address, bool) {
	if a, ok := redirect.Parse(env.named(name).str("value")); ok {
		return a, true
	}
	return redirect.Parse(env.values[name])
}
