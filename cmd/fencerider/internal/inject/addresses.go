package inject

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config/redirect"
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
		"COUCHDB_URL": {
			"CouchDB", "couchdb-env",
			regexp.MustCompile(`(?i)\bhttps?://(?:[^/\s]*:[56]984\b|[\w-]*couch(?:db)?(?:\.[\w.-]+)?(?::443|:80)?(?:[/\s]|$))`),
		},
		"AMQP_URL": {"RabbitMQ", "amqp-env", regexp.MustCompile(`(?i)\b(?:py)?amqps?://[^/\s]*`)},
	}
	login = regexp.MustCompile(`://\S*@`)
	// accessName matches names of variables that lead to a server.
	accessName = regexp.MustCompile(`(?i)(COUCH|AMQP|RABBIT|BROKER).*(HOST|ADDR|UR[LI]|DSN|PASS)`)
)

// sidecarHost begins the address of each listener of the sidecar.
const sidecarHost = "127.0.0.1:"

// leadsToSidecar reports whether a value is an address of the sidecar.
func leadsToSidecar(value string) bool {
	a, _ := redirect.Parse(value)
	return strings.HasPrefix(a.Host, sidecarHost)
}

// namedIn reports whether a text has an address of the server that is not the sidecar's.
func (s server) namedIn(value string) bool {
	found := s.address.FindAllString(login.ReplaceAllString(value, "://"), -1)
	return slices.ContainsFunc(found, func(address string) bool { return !strings.Contains(address, "://"+sidecarHost) })
}

// findVariables returns the usual variable of a server, and those whose values are addresses of such a server.
func (s server) findVariables(env node, usual string) ([]string, error) {
	var names, hosts []string
	for _, v := range env.items() {
		a, ok := redirect.Parse(v.str("value"))
		if ok && (v.str("name") == usual || s.namedIn(a.Scheme+"://"+a.Host)) {
			names, hosts = append(names, v.str("name")), append(hosts, a.Host)
		}
	}
	if len(slices.Compact(hosts)) > 1 {
		return nil, fmt.Errorf("%s name different hosts of %s, and a sidecar serves only one; choose its variables with --%s",
			strings.Join(names, " and "), s.title, s.option)
	}
	return append(names, usual), nil
}

// addressVariables returns the variables of a worker that lead to a server, each as NAME or NAME=/path.
func (w *workload) addressVariables(worker node, s server, usual string) ([]string, error) {
	switch chosen := w.option(s.option); {
	case chosen == "none":
		return nil, nil
	case chosen != "":
		return strings.Split(chosen, ","), nil
	}
	names, err := s.findVariables(worker.get("env"), usual)
	if err != nil || usual != "AMQP_URL" {
		return names, err
	}
	brokers, err := w.celeryBrokers(worker)
	for _, name := range brokers {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names, err
}

// redirect points the worker's addresses of a server at the sidecar. Databases and virtual hosts stay, logins go.
func (w *workload) redirect(worker node, s server, usual node) error {
	names, err := w.addressVariables(worker, s, usual.str("name"))
	if err != nil {
		return err
	}
	standard, _ := redirect.Parse(usual.str("value"))
	listener := redirect.Listener{Address: redirect.Address{Scheme: standard.Scheme, Host: standard.Host}, LogsIn: true}
	// Celery is most likely to use the virtual host of an address that the manifest shows.
	var firstShown *redirect.Address
	for _, name := range names {
		name, path, hasPath := strings.Cut(strings.TrimSpace(name), "=")
		old := worker.get("env").named(name)
		own, shown := redirect.Parse(old.str("value"))
		ofCelery := slices.Contains(redirect.CeleryBrokers, name)
		switch {
		case hasPath:
			own.Path, own.Options = path, ""
		case shown:
			firstShown = cmp.Or(firstShown, &own)
		case ofCelery && firstShown != nil && !old.get("valueFrom").exists():
			own = *firstShown
		default:
			own = standard
			if old.exists() || ofCelery {
				w.warn("the manifest does not show the address in %s; if it has a database or a virtual host, say so with --%s %s=/NAME",
					name, s.option, name)
			}
		}
		if name == redirect.CeleryBackend && !shown && usual.str("name") == "COUCHDB_URL" {
			own.Scheme = redirect.CeleryCouchDB
		}
		w.setVariable(worker, name, listener.For(own))
	}
	return nil
}

// warnOfBypasses names the ways to the servers that do not lead through the sidecar.
func (w *workload) warnOfBypasses(worker node) {
	direct := func(value string) bool {
		backend := redirect.CouchDBBackend(value) && !leadsToSidecar(value)
		return backend || servers["COUCHDB_URL"].namedIn(value) || servers["AMQP_URL"].namedIn(value)
	}
	for _, c := range w.containers() {
		var places []string
		for _, v := range c.get("env").items() {
			name, value := v.str("name"), v.str("value")
			hiddenBackend := name == redirect.CeleryBackend && v.get("valueFrom").exists()
			if direct(value) || hiddenBackend || accessName.MatchString(name) && !strings.Contains(value+":", sidecarHost) {
				places = append(places, name)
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
