package redirect

import (
	"regexp"
	"strings"
)

// Node is the host and port of a server. Port is empty if the address doesn't specify one.
type Node struct{ Host, Port string }

var (
	// hostAndPort matches a host with an optional port. Either part can be a Kubernetes variable
	// reference such as $(HOST).
	hostAndPort = regexp.MustCompile(`^(?:((?:[\w.-]|\$\([\w.-]+\))+)|\[([\da-fA-F:.]+)\])(?::(\d+|\$\([\w.-]+\)))?$`)
	// nextURL matches the separator and the scheme that start the next URL in a list of URLs.
	nextURL = regexp.MustCompile(`(?i)([,;\s]+)(?:(?:py)?amqps?|librabbitmq|https?)://`)
	// hostName matches variable names that end in a word such as HOST, ADDRESS or NODES. It
	// captures the text before that word, and an optional number after it.
	hostName    = regexp.MustCompile(`(?i)^(.*?)(?:host_?(?:name)?s?|addr(?:ess(?:es)?)?|nodes?|servers?)(_?\d+)?$`)
	virtualHost = regexp.MustCompile(`(?i)(?:^|[_.-])(?:v|virtual)[_.-]?host`)
)

// Split splits a list of URLs into one piece per URL. Each piece includes the separator that
// follows its URL.
func Split(list string) (pieces []string) {
	start := 0
	for _, at := range nextURL.FindAllStringSubmatchIndex(list, -1) {
		pieces, start = append(pieces, list[start:at[3]]), at[3]
	}
	return append(pieces, list[start:])
}

// ParseNodes parses a list of hosts without a scheme, such as "mq" or "mq-0:5672,mq-1:5672". It
// returns nil if list has any other format.
func ParseNodes(list string) (nodes []Node) {
	for item := range strings.SplitSeq(strings.ReplaceAll(list, ";", ","), ",") {
		m := hostAndPort.FindStringSubmatch(strings.TrimSpace(item))
		if m == nil {
			return nil
		}
		nodes = append(nodes, Node{Host: strings.ToLower(m[1] + m[2]), Port: m[3]})
	}
	return nodes
}

// IsHostVariable reports whether a variable's name suggests that it holds a host, as RABBITMQ_HOST
// does.
func IsHostVariable(name string) bool {
	return hostName.MatchString(name) && !IsVirtualHostVariable(name)
}

// IsVirtualHostVariable reports whether a variable's name suggests that it holds a RabbitMQ virtual
// host.
func IsVirtualHostVariable(name string) bool { return virtualHost.MatchString(name) }

// Stem returns the prefix that a host variable shares with the other variables for the same server.
// For example, the stem of RABBITMQ_HOST is RABBITMQ_.
func Stem(hostVariable string) string { return hostName.ReplaceAllString(hostVariable, "$1") }

// IsPortOf reports whether name looks like the port variable that goes with hostVariable, such as
// RABBITMQ_PORT for RABBITMQ_HOST.
func IsPortOf(hostVariable, name string) bool {
	m := hostName.FindStringSubmatch(hostVariable)
	if m == nil {
		return strings.EqualFold(name, hostVariable+"_PORT")
	}
	stem, number := m[1], m[2]
	for _, port := range []string{stem + "PORT", stem + "PORT" + number, stem + "PORT_NUMBER", stem + "AMQP_PORT", hostVariable + "_PORT"} {
		if strings.EqualFold(name, port) {
			return true
		}
	}
	return false
}

// These patterns match the [Stem] of variable names that refer to CouchDB or RabbitMQ.
var (
	CouchDBStem  = regexp.MustCompile(`(?i)couch_?(?:db)?` + stemEnd)
	RabbitMQStem = regexp.MustCompile(`(?i)(?:rabbit_?(?:mq)?|amqp|rmq)` + stemEnd)
)

const stemEnd = `[_.-]*(?:(?:default|service|server|broker|cluster)[_.-]*)?$`
