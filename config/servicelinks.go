package config

import (
	"regexp"
	"strings"
)

// serviceLinkName matches the variables that the kubelet gives every container for each Service of its namespace.
var serviceLinkName = regexp.MustCompile(`_(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT_\d+_(?:TCP|UDP|SCTP)(?:_PROTO|_PORT|_ADDR)?)$`)

// serviceLinkAddress matches the value of the link NAME_PORT. A number there is a misspelt setting.
var serviceLinkAddress = regexp.MustCompile(`^(?:tcp|udp|sctp)://`)

// isServiceLink reports whether Kubernetes has set a variable for a Service, such as fencerider-valkey.
func isServiceLink(name, value string) bool {
	return serviceLinkName.MatchString(name) || strings.HasSuffix(name, "_PORT") && serviceLinkAddress.MatchString(value)
}
