package inject

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// server is CouchDB or RabbitMQ, as the variables of a worker name it.
type server struct {
	title, option string
	// address matches the server's addresses, without their logins.
	address *regexp.Regexp
}

var (
	// servers has the servers by their variables in the definition.
	servers = map[string]server{
		"COUCHDB_URL": {"CouchDB", "couchdb-env", regexp.MustCompile(`(?i)\bhttps?://(?:[^/\s]*:[56]984\b|[\w-]*couch(?:db)?(?:\.[\w.-]+)?(?::443|:80)?(?:[/\s]|$))`)},
		"AMQP_URL":    {"RabbitMQ", "amqp-env", regexp.MustCompile(`(?i)\b(?:py)?amqps?://[^/\s]*`)},
	}
	// urlParts finds scheme, host and the rest of the first address of a list. net/url refuses references such as $(HOST).
	urlParts = regexp.MustCompile(`^(\w+://)(?:[^/\s]*@|[^/:\s]*:\d*[^/\d\s][^@\s]*@)?([^/?;\s]*)([^;\s]*)\S*$`)
	login    = regexp.MustCompile(`://\S*@`)
	// accessName matches names of variables that lead to a server.
	accessName = regexp.MustCompile(`(?i)(COUCH|AMQP|RABBIT|BROKER).*(HOST|ADDR|UR[LI]|DSN|PASS)`)
)

// sidecarHost begins the address of each listener of the sidecar.
const sidecarHost = "127.0.0.1:"

// namedIn reports whether a text has an address of the server that is not the sidecar's.
func (s server) namedIn(value string) bool {
	found := s.address.FindAllString(login.ReplaceAllString(value, "://"), -1)
	return slices.ContainsFunc(found, func(address string) bool { return !strings.Contains(address, "://"+sidecarHost) })
}

// findVariables returns the usual variable of a server, and those whose values are addresses of such a server.
func (s server) findVariables(env node, usual string) ([]string, error) {
	var names, hosts []string
	for _, v := range env.items() {
		m := urlParts.FindStringSubmatch(strings.TrimSpace(v.str("value")))
		if m != nil && (v.str("name") == usual || s.namedIn(m[1]+m[2])) {
			names, hosts = append(names, v.str("name")), append(hosts, m[2])
		}
	}
	if len(slices.Compact(hosts)) > 1 {
		return nil, fmt.Errorf("%s name different hosts of %s, and a sidecar stands in front of one; choose its variables with --%s", strings.Join(names, " and "), s.title, s.option)
	}
	return append(names, usual), nil
}

// redirect points the worker's addresses of a server at the sidecar. Databases and virtual hosts stay, logins go.
func (w *workload) redirect(worker node, s server, usual node) (err error) {
	var names []string
	switch chosen := w.option(s.option); chosen {
	case "none":
	case "":
		names, err = s.findVariables(worker.get("env"), usual.str("name"))
	default:
		names = strings.Split(chosen, ",")
	}
	listener := urlParts.FindStringSubmatch(usual.str("value"))
	for _, name := range names {
		name, path, hasPath := strings.Cut(strings.TrimSpace(name), "=")
		old := worker.get("env").named(name)
		switch m := urlParts.FindStringSubmatch(strings.TrimSpace(old.str("value"))); {
		case hasPath:
		case m != nil:
			path = m[3]
		default:
			path = listener[3]
			if old.exists() {
				w.warn("the manifest does not show the address in %s; if it has a database or a virtual host, say so with --%s %s=/NAME", name, s.option, name)
			}
		}
		w.setVariable(worker, name, listener[1]+listener[2]+path)
	}
	return err
}

// warnOfBypasses names the ways to the servers that do not lead through the sidecar.
func (w *workload) warnOfBypasses(worker node) {
	direct := func(value string) bool {
		return servers["COUCHDB_URL"].namedIn(value) || servers["AMQP_URL"].namedIn(value)
	}
	for _, c := range w.containers() {
		var places []string
		for _, v := range c.get("env").items() {
			if value := v.str("value"); direct(value) || accessName.MatchString(v.str("name")) && !strings.Contains(value+":", sidecarHost) {
				places = append(places, v.str("name"))
			}
		}
		if direct(commandLine(c)) {
			places = append(places, "its command")
		}
		if len(places) > 0 && c != w.sidecar() {
			w.warn("container %s keeps an address or a password of a server in %s; what it writes there directly is not fenced. "+
				"--couchdb-env and --amqp-env lead the worker's URLs to the sidecar", c.str("name"), strings.Join(places, ", "))
		}
	}
	for _, from := range worker.get("envFrom").items() {
		if w.option("couchdb-env") == "" || w.option("amqp-env") == "" {
			w.warn("container %s takes variables from %s; name those with addresses, and their paths, with --couchdb-env and --amqp-env",
				worker.str("name"), cmp.Or(from.str("secretRef", "name"), from.str("configMapRef", "name")))
		}
	}
}
