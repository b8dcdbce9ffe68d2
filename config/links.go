package config

import (
	"regexp"
	"strings"
)

// link matches the variables that the kubelet gives every container for each Service of its namespace.
var link = regexp.MustCompile(`_(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT_\d+_(?:TCP|UDP|SCTP)(?:_PROTO|_PORT|_ADDR)?)$`)

// linkAddress matches the value of the link NAME_PORT. A number there is a misspelt setting.
var linkAddress = regexp.MustCompile(`^(?:tcp|udp|sctp)://`)

// isLink reports whether Kubernetes has set a variable for a Service, such as fencerider-valkey.
func isLink(name, value string) bool {
	return link.MatchString(name) || strings.HasSuffix(name, "_PORT") && linkAddress.MatchString(value)
}
