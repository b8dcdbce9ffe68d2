package rabbitmq

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// Definitions are what RabbitMQ exports and imports. An import adds or replaces, and removes nothing.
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
	// operatorPolicies are read through rabbitmqctl. An export has them among its Parameters.
	operatorPolicies []policy
}

type account struct {
	Name string `json:"name"`
	// Password is only imported, so that the broker applies its own rules and its own hash.
	Password string `json:"password,omitempty"`
	// Tags is a list, or a text before RabbitMQ 3.9.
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

// parameter is an operator policy, or a setting of a plugin. Value has the form of its component.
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

// table has the keys of a policy, or arguments.
type table map[string]json.RawMessage

// UnmarshalJSON also accepts the list of pairs that some versions write for an empty table, and for an operator policy.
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

// String returns JSON with sorted keys. Equal tables give equal texts, although Go and RabbitMQ
// escape some characters differently.
func (t table) String() string {
	text, _ := json.Marshal(t) // the values are JSON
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
