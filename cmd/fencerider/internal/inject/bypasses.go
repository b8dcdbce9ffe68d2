package inject

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config/redirect"
)

var (
	// accessName matches variable names that suggest the address of CouchDB or RabbitMQ.
	accessName = regexp.MustCompile(`(?i)(COUCH|AMQP|RABBIT|BROKER|(^|_)R?MQ_).*(HOST|ADDR|UR[LI]|DSN)|^CELERY_BROKER$|` +
		`(COUCH|AMQP|RABBIT).*(SERVERS?|ENDPOINTS?|CONNECTION_?STRING)$|CONNECTION_?STRINGS?_+(COUCH|AMQP|RABBIT)`)
	// serverHostPort matches host:port with the default port of CouchDB or RabbitMQ. It doesn't
	// match if the host is a shell variable, as in $HOST:5672.
	serverHostPort = regexp.MustCompile(`(?:^|[\s=,;@"'])([\w.-]+):(?:5672|5984)\b`)
	// serverHost matches a host name that contains "rabbitmq" or "couchdb".
	serverHost = regexp.MustCompile(`(?i)^[\w.-]*(rabbitmq|couchdb)`)
	// loopbackHost matches a host or URL that points at the pod itself. sidecarPort matches a
	// loopback address with one of the sidecar's proxy ports.
	loopbackHost = regexp.MustCompile(`(?i)(^|//|@)(127\.0\.0\.1|localhost)([:/]|$)`)
	sidecarPort  = regexp.MustCompile(`(?i)\b(127\.0\.0\.1|localhost):(5672|5984)\b`)
)

// hasServerURL reports whether value contains a CouchDB or RabbitMQ URL that bypasses the sidecar.
func hasServerURL(value string) bool {
	backend := redirect.IsCouchDBBackend(value) && !pointsToSidecar(value)
	return backend || servers["COUCHDB_URL"].appearsIn(value) || servers["AMQP_URL"].appearsIn(value)
}

// mentionsWait reports whether text seems to belong to a wait-for-server check, such as the
// variable WAIT_HOSTS. Such a check doesn't write anything.
func mentionsWait(text string) bool { return strings.Contains(strings.ToUpper(text), "WAIT") }

// hasServerHostPort reports whether text contains a direct host:port address of CouchDB or
// RabbitMQ, such as mq:5672.
func hasServerHostPort(text string) bool {
	outsidePod := func(m []string) bool { return !loopbackHost.MatchString(m[1]) }
	return !mentionsWait(text) && slices.ContainsFunc(serverHostPort.FindAllStringSubmatch(text, -1), outsidePod)
}

// hasServerHost reports whether the named variable holds a CouchDB or RabbitMQ host.
func (env variables) hasServerHost(name string) bool {
	return servers["COUCHDB_URL"].isHostVariable(env, name) || servers["AMQP_URL"].isHostVariable(env, name)
}

// mayBypassSidecar reports whether the named variable may let a container connect directly to
// CouchDB or RabbitMQ.
func (env variables) mayBypassSidecar(name string) bool {
	value := env.values[name]
	hiddenBackend := name == redirect.CeleryBackend && env.named(name).get("valueFrom").exists()
	isNoAddress := redirect.IsVirtualHostVariable(name) || portName.MatchString(name) || credentialName.MatchString(name)
	byName := accessName.MatchString(name) && !isNoAddress
	byHost := env.hasServerHost(name) || redirect.IsHostVariable(name) && serverHost.MatchString(value)
	return hasServerURL(value) || hasServerHostPort(name+"="+value) || hiddenBackend || (byName || byHost) && !loopbackHost.MatchString(value)
}

// warnOfBypasses warns about every way in which the pod's containers might still reach CouchDB or
// RabbitMQ without going through the sidecar.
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
			w.warn("container %s may still have a direct CouchDB or RabbitMQ address in %s; writes that bypass the sidecar aren't fenced. "+
				"Use --couchdb-env or --amqp-env to redirect the worker's variables to the sidecar",
				c.str("name"), strings.Join(places, ", "))
		}
	}
	for _, from := range worker.get("envFrom").items() {
		if w.option("couchdb-env") == "" || w.option("amqp-env") == "" {
			w.warn("container %s loads variables from %s with envFrom, which inject can't inspect; "+
				"list any that hold CouchDB or RabbitMQ addresses, as NAME or NAME=/path, in --couchdb-env and --amqp-env",
				worker.str("name"), cmp.Or(from.str("secretRef", "name"), from.str("configMapRef", "name")))
		}
	}
	if !w.reachesSidecar(worker) {
		w.warn("container %s isn't fenced unless it already connects to the sidecar, because none of its addresses were redirected; "+
			"list the variables that it reads in --couchdb-env or --amqp-env, even if they are COUCHDB_URL and AMQP_URL",
			worker.str("name"))
	}
}

// reachesSidecar reports whether the worker is known to read an address that points at the sidecar.
// COUCHDB_URL and AMQP_URL don't count if inject merely added them, because the worker may ignore
// them.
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
