package setup

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestParseAddressAcceptsCommonForms(t *testing.T) {
	for given, want := range map[string]address{
		"valkey leases":                    {scheme: "valkey", admin: "default", host: "leases:6379"},
		"valkey rediss://root@[::1]:7/0":   {scheme: "valkeys", admin: "root", host: "[::1]:7", hasTLS: true},
		"couchdb https://a@b@couch/":       {scheme: "https", admin: "a@b", host: "couch:6984", hasTLS: true},
		"rabbitmq amqp://rabbit//":         {scheme: "amqp", host: "rabbit:5672"},
		"rabbitmq amqps://rabbit/%2f":      {scheme: "amqps", host: "rabbit:5671", hasTLS: true},
		"rabbitmq rabbit:65535/shop":       {scheme: "amqp", host: "rabbit:65535", vhost: "shop"},
		"rabbitmq rabbit//prod":            {scheme: "amqp", host: "rabbit:5672", vhost: "/prod"},
		"rabbitmq amqp://rabbit/%2Fprod":   {scheme: "amqp", host: "rabbit:5672", vhost: "/prod"},
		"rabbitmq rabbit:65536":            {},
		"valkey leases/1":                  {},
		"couchdb admin:secret@couch":       {},
		"couchdb amqp://couch":             {},
		"rabbitmq amqp://rabbit?heartbeat": {},
	} {
		option, text, _ := strings.Cut(given, " ")

		got, err := parseAddress(option, text)

		assert.Equal(t, want, got, given)
		assert.Equal(t, want.isGiven(), err == nil, given)
	}
}

// checkAddress demands that an accepted address means the same in the URL that the setup writes.
func checkAddress(t *testing.T, text string) (isAccepted bool) {
	t.Helper()
	first, err := parseAddress("rabbitmq", text)
	if err != nil {
		return false
	}
	first.admin = "user"

	second, err := parseAddress("rabbitmq", fmt.Sprintf("%s://user@%s", first.scheme, first.hostAndPath()))

	require.NoError(t, err, text)
	require.Equal(t, first, second, text)
	return true
}

func TestAddressRoundTripsThroughURL(t *testing.T) {
	random, parts := rand.New(rand.NewPCG(1, 1)), []string{"amqp://", "amqps://", "a", "@", ":", "5", "/", "%2F", "[::1]", "."}
	accepted := 0
	for range 2000 {
		var text strings.Builder
		for range random.IntN(6) {
			text.WriteString(parts[random.IntN(len(parts))])
		}
		if checkAddress(t, text.String()) {
			accepted++
		}
	}
	assert.Greater(t, accepted, 100)
}

func FuzzAddress(f *testing.F) {
	f.Add("amqps://admin@rabbit:5671/shop")
	f.Fuzz(func(t *testing.T, text string) { checkAddress(t, text) })
}
