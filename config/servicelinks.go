package config

import (
	"regexp"
	"strings"
)

// serviceLinkName matches the names of the variables that Kubernetes injects into every container
// for each Service in its namespace.
var serviceLinkName = regexp.MustCompile(`_(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT_\d+_(?:TCP|UDP|SCTP)(?:_PROTO|_PORT|_ADDR)?)$`)

// serviceLinkAddress matches the value that Kubernetes gives a Service's NAME_PORT variable, such
// as tcp://10.0.0.1:6379. If such a variable holds a plain number instead, it is a misspelled
// setting.
var serviceLinkAddress = regexp.MustCompile(`^(?:tcp|udp|sctp)://`)

// isServiceLink reports whether a variable was injected by Kubernetes for a Service, such as one
// named fencerider-valkey.
func isServiceLink(name, value string) bool {
	return serviceLinkName.MatchString(name) || strings.HasSuffix(name, "_PORT") && serviceLinkAddress.MatchString(value)
}
