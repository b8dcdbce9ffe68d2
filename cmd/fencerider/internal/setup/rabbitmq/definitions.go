package rabbitmq

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// Definitions is RabbitMQ's format for exporting and importing its configuration. An import adds or
// replaces objects, but never deletes any.
type Definitions struct {
	Version     string       `json:"rabbit_version,omitempty"`
	VHosts      []resource   `json:"vhosts,omitempty"`
	Users       []account    `json:"users,omitempty"`
	Permissions []permission `json:"permissions,omitempty"`
	Policies    []policy     `json:"policies,omitempty"`
	Parameters  []parameter  `json:"parameters,omitempty"`
	Queues      []resource   `json:"queues,omitempty"`
	Exchanges   []resource   `json:"exchanges,omitempty"`
	Bindings    []Binding    `json:"bindings,omitempty"`
	// operatorPolicies is set only by the rabbitmqctl backend. The management API exports operator
	// policies in Parameters instead.
	operatorPolicies []policy
}

type account struct {
	Name string `json:"name"`
	// Password is used only for imports. It is sent unhashed, so that the broker applies its own
	// password rules and hash algorithm.
	Password string `json:"password,omitempty"`
	// Tags is a JSON array, or a string before RabbitMQ 3.9.
	Tags json.RawMessage `json:"tags"`
}

type permission struct {
	User      string `json:"user"`
	VHost     string `json:"vhost"`
	Configure string `json:"configure"`
	Write     string `json:"write"`
	Read      string `json:"read"`
}

type policy struct {
	VHost         string `json:"vhost"`
	Name          string `json:"name"`
	Pattern       string `json:"pattern"`
	ApplyTo       string `json:"apply-to"`
	Priority      int    `json:"priority"`
	Keys          table  `json:"definition"`
	brokerMatches brokerMatches
}

// parameter is a RabbitMQ runtime parameter, such as an operator policy or a plugin setting. The
// format of Value depends on Component.
type parameter struct {
	VHost     string          `json:"vhost"`
	Component string          `json:"component"`
	Name      string          `json:"name"`
	Value     json.RawMessage `json:"value"`
}

// resource is a queue, an exchange or a virtual host.
type resource struct {
	VHost      string `json:"vhost"`
	Name       string `json:"name"`
	Type       string `json:"type,omitempty"`
	Durable    bool   `json:"durable"`
	AutoDelete bool   `json:"auto_delete"`
	Arguments  table  `json:"arguments"`
}

// Binding routes messages from the exchange Source to a queue or to another exchange.
type Binding struct {
	VHost           string `json:"vhost"`
	Source          string `json:"source"`
	Destination     string `json:"destination"`
	DestinationType string `json:"destination_type"`
	RoutingKey      string `json:"routing_key"`
	Arguments       table  `json:"arguments"`
}

// table holds a policy definition, or the arguments of a queue, exchange or binding.
type table map[string]json.RawMessage

// UnmarshalJSON decodes a table from a JSON object or an array of key-value pairs. Some RabbitMQ
// versions use the array form for empty tables and for operator policies.
func (t *table) UnmarshalJSON(b []byte) error {
	var pairs [][2]json.RawMessage
	if json.Unmarshal(b, &pairs) != nil {
		return json.Unmarshal(b, (*map[string]json.RawMessage)(t))
	}
	*t = table{}
	for _, pair := range pairs {
		(*t)[strings.Trim(string(pair[0]), `"`)] = pair[1]
	}
	return nil
}

// String returns the table as canonical JSON with sorted keys. It re-encodes the values, so equal
// tables produce equal strings even though Go and RabbitMQ escape some characters differently.
func (t table) String() string {
	text, _ := json.Marshal(t) // can't fail: the values are valid JSON
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var value any
	_ = decoder.Decode(&value)
	text, _ = json.Marshal(value)
	return string(text)
}

func find[T any](list []T, matches func(T) bool) (item T, found bool) {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i], true
	}
	return item, false
}
