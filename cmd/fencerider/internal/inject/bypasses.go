package inject

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config/redirect"
)

var (
	// accessName matches names of variables that lead to a server.
	accessName = regexp.MustCompile(`(?i)(COUCH|AMQP|RABBIT|BROKER|(^|_)R?MQ_).*(HOST|ADDR|UR[LI]|DSN)|^CELERY_BROKER$|` +
		`(COUCH|AMQP|RABBIT).*(SERVERS?|ENDPOINTS?|CONNECTION_?STRING)$|CONNECTION_?STRINGS?_+(COUCH|AMQP|RABBIT)`)
	// serverHostPort finds a host with the usual port of a server. It skips the name of a shell's variable.
	serverHostPort = regexp.MustCompile(`(?:^|[\s=,;@"'])([\w.-]+):(?:5672|5984)\b`)
	// serverHost matches a host that is named after a server.
	serverHost = regexp.MustCompile(`(?i)^[\w.-]*(rabbitmq|couchdb)`)
	// loopbackHost matches a host or a URL that stays in the pod, and sidecarPort one with a port of the sidecar.
	loopbackHost = regexp.MustCompile(`(?i)(^|//|@)(127\.0\.0\.1|localhost)([:/]|$)`)
	sidecarPort  = regexp.MustCompile(`(?i)\b(127\.0\.0\.1|localhost):(5672|5984)\b`)
)

// hasServerURL reports whether a text has the URL of a server.
func hasServerURL(value string) bool {
	backend := redirect.IsCouchDBBackend(value) && !pointsToSidecar(value)
	return backend || servers["COUCHDB_URL"].appearsIn(value) || servers["AMQP_URL"].appearsIn(value)
}

// mentionsWait reports whether a text is about waiting for a server, as WAIT_HOSTS is.
func mentionsWait(text string) bool { return strings.Contains(strings.ToUpper(text), "WAIT") }

// hasServerHostPort reports whether a text has the host and port of a server, such as mq:5672.
func hasServerHostPort(text string) bool {
	outsidePod := func(m []string) bool { return !loopbackHost.MatchString(m[1]) }
	return !mentionsWait(text) && slices.ContainsFunc(serverHostPort.FindAllStringSubmatch(text, -1), outsidePod)
}

// hasServerHost reports whether a variable has a host of either server.
func (env variables) hasServerHost(name string) bool {
	return servers["COUCHDB_URL"].isHostVariable(env, name) || servers["AMQP_URL"].isHostVariable(env, name)
}

// mayBypassSidecar reports whether a variable may give direct access to a server.
func (env variables) mayBypassSidecar(name string) bool {
	value := env.values[name]
	hiddenBackend := name == redirect.CeleryBackend && env.named(name).get("valueFrom").exists()
	isNoAddress := redirect.IsVirtualHostVariable(name) || portName.MatchString(name) || credentialName.MatchString(name)
	byName := accessName.MatchString(name) && !isNoAddress
	byHost := env.hasServerHost(name) || redirect.IsHostVariable(name) && serverHost.MatchString(value)
	return hasServerURL(value) || hasServerHostPort(name+"="+value) || hiddenBackend || (byName || byHost) && !loopbackHost.MatchString(value)
}

// warnOfBypasses names the ways to the servers that do not lead through the sidecar.
func (w *workload) warnOfBypasses(worker node) {
	for _, c := range w.containers() {
		var places []string
		env := variablesOf(c)
		for _, v := range env.items() {
			if env.mayBypassSidecar(v.str("name")) {
				places = append(places, v.str("name"))
			}
		}
		if hasServerURL(env.command) || hasServerHostPort(env.command) {
			places = append(places, "its command")
		}
		if len(places) > 0 && c != w.sidecar() {
			w.warn("container %s keeps an address of a server in %s; what it writes there directly is not fenced. "+
				"--couchdb-env and --amqp-env lead the worker's URLs and hosts to the sidecar", c.str("name"), strings.Join(places, ", "))
		}
	}
	for _, from := range worker.get("envFrom").items() {
		if w.option("couchdb-env") == "" || w.option("amqp-env") == "" {
			w.warn("container %s takes variables from %s; name those with addresses, and their paths, with --couchdb-env and --amqp-env",
				worker.str("name"), cmp.Or(from.str("secretRef", "name"), from.str("configMapRef", "name")))
		}
	}
	if !w.reachesSidecar(worker) {
		w.warn("container %s is not fenced unless it connects to the sidecar by itself, since no address of it was redirected; "+
			"name the variables that it reads with --couchdb-env or --amqp-env, also if they are COUCHDB_URL and AMQP_URL", worker.str("name"))
	}
}

// reachesSidecar reports whether the worker has an address of the sidecar that it is known to read. The usual variables do not
// count if inject has only added them.
func (w *workload) reachesSidecar(worker node) bool {
	env := variablesOf(worker)
	return sidecarPort.MatchString(env.command) || slices.ContainsFunc(env.items(), func(v node) bool {
		name := v.str("name")
		recorded := w.replaced.get("env").index(name) >= 0
		if s, usual := servers[name]; usual && w.wasAdded(name) && w.option(s.option) == "" {
			return strings.Contains(env.command, name)
		}
		value := env.values[name]
		return sidecarPort.MatchString(value) || loopbackHost.MatchString(value) && (recorded || env.hasServerHost(name))
	})
}
