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
	// endpointName matches names of variables that may hold a host:port address. portName matches
	// names of variables that hold a port.
	endpointName = regexp.MustCompile(`(?i)(ur[li]s?|endpoints?|brokers?)$`)
	portName     = regexp.MustCompile(`(?i)(^|[_.-])port(_number|_?\d+)?$`)
	// numberOrBool matches numbers and booleans, which can't be hosts, as in RABBITMQ_NODES=3.
	numberOrBool = regexp.MustCompile(`(?i)^(\d+|true|false|yes|no|on|off|none)$`)
	// variableWithPort matches a variable reference followed by a port, such as $(HOST):5672, and
	// captures both.
	variableWithPort = regexp.MustCompile(`\$[({]?(\w+)[)}]?:(\d+)`)
	// otherUseName matches names of TLS and management API settings. The sidecar offers the worker
	// neither of those.
	otherUseName = regexp.MustCompile(`(?i)ssl|tls|secure|scheme|protocol|management|mgmt|(api|http)_?port`)
	// disabledValue matches values that turn a TLS or management API setting off.
	disabledValue = regexp.MustCompile(`(?i)^(|0|false|no|off|none|disabled?|(http|amqp)(://)?)$`)
	// otherPorts lists the well-known ports that the sidecar doesn't proxy: those for TLS, and for
	// other protocols such as MQTT, STOMP and the management API.
	otherPorts = []string{"443", "5671", "6984", "15671", "15672", "15692", "1883", "8883", "5551", "5552", "61613", "61614"}
)

// variables is a container's env list, together with each variable's value after references are
// expanded; see [expandedValues].
type variables struct {
	node
	values map[string]string
	// command is the container's command line, which may refer to the variables.
	command string
}

func variablesOf(container node) variables {
	return variables{container.get("env"), expandedValues(container.get("env")), commandLine(container)}
}

// isOpaque reports whether the manifest reveals nothing about the named variable's value, for
// example because the value comes from a secret.
func (env variables) isOpaque(name string) bool {
	_, rest := cutBase(env.values[name])
	return rest == ""
}

// portVariableFor returns the port variable that belongs to a host variable, such as MQ_PORT for
// MQ_HOST. It returns "" if there is none.
func (env variables) portVariableFor(host string) string {
	for _, v := range env.items() {
		if redirect.IsPortOf(host, v.str("name")) {
			return v.str("name")
		}
	}
	return ""
}

// hasHost reports whether the named variable seems to hold one or more hosts, as opposed to a URL.
func (env variables) hasHost(name string) bool {
	if env.isOpaque(name) {
		// A secret may hold a full URL even if the variable is named like a host, so also require a
		// matching port variable.
		return redirect.IsHostVariable(name) && env.portVariableFor(name) != ""
	}
	if numberOrBool.MatchString(env.values[name]) {
		return false
	}
	nodes := redirect.ParseNodes(env.values[name])
	// If the variable is named like a URL, a bare word such as "changeme" is a placeholder and not
	// a host.
	return nodes != nil && (nodes[0].Port != "" || !urlName.MatchString(name))
}

// isKnownHost reports whether the named variable clearly holds hosts, judging by its name, a port,
// or a value such as mq.shop.svc. A bare word isn't enough, because it may be a placeholder for a
// URL.
func (env variables) isKnownHost(name string) bool {
	value := env.values[name]
	hostShape := strings.ContainsAny(value, ".:,") || config.IsLoopback(value)
	return env.hasHost(name) && (redirect.IsHostVariable(name) || env.portVariableFor(name) != "" || hostShape)
}

// portNameFor returns the conventional name of the port variable for a host variable, such as
// MQ_PORT for MQ_HOST.
func portNameFor(host string) string {
	if redirect.IsHostVariable(host) {
		return redirect.Stem(host) + "PORT"
	}
	return host + "_PORT"
}

// hostsIn returns the non-loopback hosts in the named variable, whether it holds URLs or plain
// hosts.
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

// isHostVariable reports whether the named variable holds a host of this server, judging by the
// variable's name and port.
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

// hasOtherUse reports whether the worker also uses the variable host for something that the sidecar
// doesn't proxy, such as TLS or the management API.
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

// additionalVariables returns the variables that should be redirected in addition to those in
// known. It finds variables that hold a host of server s, and variables that become a URL once
// their $(NAME) references are expanded. It returns nil if the new and the known variables don't
// all seem to point at the same cluster.
func (w *workload) additionalVariables(env variables, s server, known []string) (names []string) {
	for _, v := range env.items() {
		name := v.str("name")
		a, isURL := redirect.Parse(env.values[name])
		base, _ := cutBase(v.str("value"))
		followsBase := slices.Contains(known, base) || slices.Contains(names, base)
		// Skip a variable that an earlier `fencerider inject` left unchanged. Upgrading the sidecar
		// must not start fencing a direct connection that already works.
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

// redirectPorts sets each port variable in names to the sidecar's port, and returns the remaining
// names.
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

// redirectHost points a host variable, and its port variable if there is one, at the sidecar.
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
		w.warn("%s now points at the sidecar, but the command or other variables use it with TLS or a different port; "+
			"update them, because the sidecar accepts connections only on port %s, without TLS",
			name, s.port)
	}
}
