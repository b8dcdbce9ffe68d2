package inject

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/config/redirect"
)

var (
	// endpointName matches names under which host:port is an address, and portName those of ports.
	endpointName = regexp.MustCompile(`(?i)(ur[li]s?|endpoints?|brokers?)$`)
	portName     = regexp.MustCompile(`(?i)(^|[_.-])port(_number|_?\d+)?$`)
	// numberOrBool matches values that are no hosts, as in RABBITMQ_NODES=3.
	numberOrBool = regexp.MustCompile(`(?i)^(\d+|true|false|yes|no|on|off|none)$`)
	// variableWithPort finds a variable in a command, and the port that follows it.
	variableWithPort = regexp.MustCompile(`\$[({]?(\w+)[)}]?:(\d+)`)
	// otherUseName matches the settings of TLS and of the management API, which the sidecar does not serve.
	otherUseName = regexp.MustCompile(`(?i)ssl|tls|secure|scheme|protocol|management|mgmt|(api|http)_?port`)
	// disabledValue matches the values that turn such a setting off.
	disabledValue = regexp.MustCompile(`(?i)^(|0|false|no|off|none|disabled?|(http|amqp)(://)?)$`)
	// otherPorts are those of TLS, and of the servers' other protocols.
	otherPorts = []string{"443", "5671", "6984", "15671", "15672", "15692", "1883", "8883", "5551", "5552", "61613", "61614"}
)

// variables are those of a container, with the result of [expandedValues].
type variables struct {
	node
	values map[string]string
	// command is the container's command line, which can use them.
	command string
}

func variablesOf(container node) variables {
	return variables{container.get("env"), expandedValues(container.get("env")), commandLine(container)}
}

// isOpaque reports whether the manifest shows no part of a variable's value.
func (env variables) isOpaque(name string) bool {
	_, rest := cutBase(env.values[name])
	return rest == ""
}

// portVariableFor returns the variable with the port of a host's variable; empty for none.
func (env variables) portVariableFor(host string) string {
	for _, v := range env.items() {
		if redirect.IsPortOf(host, v.str("name")) {
			return v.str("name")
		}
	}
	return ""
}

// hasHost reports whether a variable has hosts instead of a URL.
func (env variables) hasHost(name string) bool {
	if env.isOpaque(name) {
		// A secret may have a whole URL under the name of a host.
		return redirect.IsHostVariable(name) && env.portVariableFor(name) != ""
	}
	if numberOrBool.MatchString(env.values[name]) {
		return false
	}
	nodes := redirect.ParseNodes(env.values[name])
	// A single word in a variable for a URL is a placeholder.
	return nodes != nil && (nodes[0].Port != "" || !urlName.MatchString(name))
}

// isKnownHost reports whether a variable is known to have hosts: by its name, by a port, or by a value such as mq.shop.svc. Any
// other word may be a placeholder for a URL.
func (env variables) isKnownHost(name string) bool {
	value := env.values[name]
	hostShape := strings.ContainsAny(value, ".:,") || config.IsLoopback(value)
	return env.hasHost(name) && (redirect.IsHostVariable(name) || env.portVariableFor(name) != "" || hostShape)
}

// portNameFor returns the usual name of the variable with the port of a host's variable.
func portNameFor(host string) string {
	if redirect.IsHostVariable(host) {
		return redirect.Stem(host) + "PORT"
	}
	return host + "_PORT"
}

// hostsIn returns the hosts of a variable in any shape, other than the pod itself.
func (env variables) hostsIn(name string) (hosts []string) {
	for _, piece := range redirect.Split(env.values[name]) {
		if a, isURL := redirect.Parse(piece); isURL {
			piece = a.Host
		}
		for _, n := range redirect.ParseNodes(piece) {
			if !config.IsLoopback(n.Host) {
				hosts = append(hosts, n.Host)
			}
		}
	}
	return hosts
}

// isHostVariable reports whether the name of a variable or its port shows that it has a host of the server.
func (s server) isHostVariable(env variables, name string) bool {
	isAddress := redirect.IsHostVariable(name) || endpointName.MatchString(name)
	if !isAddress || mentionsWait(name) || env.values[name] == "" || !env.hasHost(name) {
		return false
	}
	named := s.stem.MatchString(redirect.Stem(name))
	return !slices.ContainsFunc(redirect.ParseNodes(env.values[name]), func(n redirect.Node) bool {
		port := cmp.Or(n.Port, env.values[env.portVariableFor(name)])
		return port != s.port && (!named || slices.Contains(otherPorts, port))
	})
}

// hasOtherUse reports whether the worker needs a host for something that the sidecar does not serve.
func (s server) hasOtherUse(env variables, host string) bool {
	for _, m := range variableWithPort.FindAllStringSubmatch(env.command, -1) {
		if m[1] == host && m[2] != s.port {
			return true
		}
	}
	return slices.ContainsFunc(env.items(), func(v node) bool {
		name, value := v.str("name"), v.str("value")
		setting, related := strings.CutPrefix(name, redirect.Stem(host))
		otherPort := portName.MatchString(setting) && name != env.portVariableFor(host) && env.values[name] != s.port
		if related && (otherPort || otherUseName.MatchString(setting)) && !disabledValue.MatchString(env.values[name]) {
			return true
		}
		withItsPort := strings.Contains(value, referenceTo(host)+":"+referenceTo(env.portVariableFor(host))) && !strings.Contains(value, "s://")
		isAddress := withItsPort || s.appearsIn(env.values[name]) || s.isHostVariable(env, name)
		return strings.Contains(value, referenceTo(host)) && !isAddress
	})
}

// additionalVariables returns the variables with hosts of the server, and those whose URLs show only after their references are
// expanded. It returns none if they may name another server than each other, or than the known variables.
func (w *workload) additionalVariables(env variables, s server, known []string) (names []string) {
	for _, v := range env.items() {
		name := v.str("name")
		a, isURL := redirect.Parse(env.values[name])
		base, _ := cutBase(v.str("value"))
		followsBase := slices.Contains(known, base) || slices.Contains(names, base)
		// An upgrade of the sidecar must not put a fence before a connection that works without one.
		leftBefore := w.isInjected() && w.replaced.get("env").index(name) < 0
		switch {
		case slices.Contains(known, name), leftBefore:
		case isURL && !followsBase && s.appearsIn(a.Scheme+"://"+a.Host), s.isHostVariable(env, name) && !s.hasOtherUse(env, name):
			names = append(names, name)
		}
	}
	var cluster []string
	for _, name := range slices.Concat(known, names) {
		hosts := env.hostsIn(name)
		if hosts == nil {
			continue
		}
		if cluster != nil && !slices.ContainsFunc(hosts, func(host string) bool { return slices.Contains(cluster, host) }) {
			return nil
		}
		cluster = append(cluster, hosts...)
	}
	return names
}

// redirectPorts gives the sidecar's port to those of the variables that have ports, and returns the others.
func (w *workload) redirectPorts(worker node, s server, names []string) (others []string) {
	env := variablesOf(worker)
	for _, name := range names {
		name = strings.TrimSpace(name)
		if portName.MatchString(name) && !strings.Contains(name, "=") && !strings.Contains(env.values[name], ":") {
			w.setVariable(worker, name, s.port)
		} else {
			others = append(others, name)
		}
	}
	return others
}

// redirectHost points a variable with hosts, and that with their port, at the sidecar.
func (w *workload) redirectHost(worker node, env variables, s server, name string) {
	value := sidecarIP
	if slices.ContainsFunc(redirect.ParseNodes(env.values[name]), func(n redirect.Node) bool { return n.Port != "" }) {
		value = sidecarHost + s.port
	}
	w.setVariable(worker, name, value)
	if port := env.portVariableFor(name); port != "" {
		w.setVariable(worker, port, s.port)
	}
	if s.hasOtherUse(env, name) {
		w.warn("the command or other variables use %s with TLS or with another port, and the sidecar serves only port %s without TLS; change them",
			name, s.port)
	}
}
