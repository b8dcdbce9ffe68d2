package rabbitmq

import (
	"crypto/md5"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"hash"
	"slices"
)

// Definitions are what RabbitMQ exports and imports. An import adds or replaces, and removes nothing.
type Definitions struct {
	Version     string       `json:"rabbit_version,omitempty"`
	VHosts      []resource   `json:"vhosts,omitempty"`
	Users       []account    `json:"users,omitempty"`
	Permissions []permission `json:"permissions,omitempty"`
	Policies    []policy     `json:"policies,omitempty"`
	Queues      []resource   `json:"queues,omitempty"`
	Exchanges   []resource   `json:"exchanges,omitempty"`
	Bindings    []binding    `json:"bindings,omitempty"`
}

type account struct {
	Name string `json:"name"`
	// Password is only imported, so that the broker applies its own rules and its own hash.
	Password  string `json:"password,omitempty"`
	Hash      string `json:"password_hash,omitempty"`
	Algorithm string `json:"hashing_algorithm,omitempty"`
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
	VHost    string `json:"vhost"`
	Name     string `json:"name"`
	Pattern  string `json:"pattern"`
	ApplyTo  string `json:"apply-to"`
	Priority int    `json:"priority"`
	Keys     table  `json:"definition"`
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

type binding struct {
	VHost           string `json:"vhost"`
	Source          string `json:"source"`
	Destination     string `json:"destination"`
	DestinationType string `json:"destination_type"`
	RoutingKey      string `json:"routing_key"`
	Arguments       table  `json:"arguments"`
}

// table has the keys of a policy, or arguments.
type table map[string]json.RawMessage

// UnmarshalJSON also accepts the list that some versions write for an empty table.
func (t *table) UnmarshalJSON(b []byte) error {
	if b[0] == '[' {
		return nil
	}
	return json.Unmarshal(b, (*map[string]json.RawMessage)(t))
}

// String returns JSON with sorted keys.
func (t table) String() string {
	text, _ := json.Marshal(t) // the values are JSON
	return string(text)
}

func find[T any](list []T, matches func(T) bool) (item T, found bool) {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i], true
	}
	return item, false
}

func (d *Definitions) account(name string) (account, bool) {
	return find(d.Users, func(a account) bool { return a.Name == name })
}

// HasOtherPassword reports whether a user exists, and does not have a password.
func (d *Definitions) HasOtherPassword(name, password string) bool {
	a, exists := d.account(name)
	return exists && !a.hasPassword(password)
}

var algorithms = map[string]func() hash.Hash{
	"rabbit_password_hashing_sha256": sha256.New, "rabbit_password_hashing_sha512": sha512.New, "rabbit_password_hashing_md5": md5.New,
}

// hasPassword checks the stored hash, which is a salt of four bytes and the digest of that salt with the password.
func (a account) hasPassword(password string) bool {
	const saltSize = 4
	stored, err := base64.StdEncoding.DecodeString(a.Hash)
	if err != nil || len(stored) <= saltSize || algorithms[a.Algorithm] == nil {
		return false
	}
	digest := algorithms[a.Algorithm]()
	digest.Write(slices.Concat(stored[:saltSize], []byte(password)))
	return subtle.ConstantTimeCompare(digest.Sum(nil), stored[saltSize:]) == 1
}
