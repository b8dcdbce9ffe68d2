package redirect

import (
	"regexp"
	"strings"
)

// Node is a host with its port, which is empty if the address has none.
type Node struct{ Host, Port string }

var (
	// hostAndPort matches a node. Each part can be a reference of Kubernetes.
	hostAndPort = regexp.MustCompile(`^(?:((?:[\w.-]|\$\([\w.-]+\))+)|\[([\da-fA-F:.]+)\])(?::(\d+|\$\([\w.-]+\)))?$`)
	// nextURL finds the separator and the scheme of a further URL in a list.
	nextURL = regexp.MustCompile(`(?i)([,;\s]+)(?:(?:py)?amqps?|librabbitmq|https?)://`)
	// hostName finds the part of a variable's name that comes before a word for a host.
	hostName    = regexp.MustCompile(`(?i)^(.*?)(?:host_?(?:name)?s?|addr(?:ess(?:es)?)?|nodes?|servers?)(_?\d+)?$`)
	virtualHost = regexp.MustCompile(`(?i)(?:^|[_.-])(?:v|virtual)[_.-]?host`)
)

// Split cuts a list of URLs before each further URL. The separators stay at the ends of the pieces.
func Split(list string) (pieces []string) {
	start := 0
	for _, at := range nextURL.FindAllStringSubmatchIndex(list, -1) {
		pieces, start = append(pieces, list[start:at[3]]), at[3]
	}
	return append(pieces, list[start:])
}

// ParseNodes reads hosts without a scheme, such as "mq" or "mq-0:5672,mq-1:5672". It returns nil for any other text.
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

// IsHostVariable reports whether a variable is named like one with a host, such as RABBITMQ_HOST.
func IsHostVariable(name string) bool {
	return hostName.MatchString(name) && !IsVirtualHostVariable(name)
}

// IsVirtualHostVariable reports whether a variable is named like one with a virtual host of RabbitMQ.
func IsVirtualHostVariable(name string) bool { return virtualHost.MatchString(name) }

// Stem returns the part of a name that the variables of one server share: RABBITMQ_ for RABBITMQ_HOST.
func Stem(hostVariable string) string { return hostName.ReplaceAllString(hostVariable, "$1") }

// IsPortOf reports whether a variable is named like the port of a variable with a host.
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

// These patterns match the [Stem] of a variable that is named after a server.
var (
	CouchDBStem  = regexp.MustCompile(`(?i)couch_?(?:db)?` + stemEnd)
	RabbitMQStem = regexp.MustCompile(`(?i)(?:rabbit_?(?:mq)?|amqp|rmq)` + stemEnd)
)

const stemEnd = `[_.-]*(?:(?:default|service|server|broker|cluster)[_.-]*)?$`
