package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSettingValuesAreNormalized(t *testing.T) {
	c, err := Load(minimalEnv(
		Prefix+"MODE= Observe ", Prefix+"LOG_LEVEL=WARNING", Prefix+`LOG_FORMAT="json"`, Prefix+"LEASE_ON_LOSS='Exit'", Prefix+"ALLOW_VOLATILE_STORE=yes",
		Prefix+"EXPOSE=Couch, amqp ,", Prefix+"AMQP_HOSTS=a:1, b:2", Prefix+"API_LISTEN=OFF", Prefix+"STATE_FILE=Off", Prefix+"TTL_MAX= 60s", Prefix+`NAMESPACE="jobs"`,
		Prefix+"LEASE_ACTOR_NAME=  ", Prefix+`AMQP_PASSWORD="as it is" `, Prefix+`COUCHDB_URL="http://u:p@couch:5984"`,
	))
	require.NoError(t, err)
	for _, v := range [][2]string{
		{c.Mode, "observe"}, {c.LogLevel, "warn"}, {c.LogFormat, "json"}, {c.LeaseOnLoss, "exit"}, {strings.Join(c.Expose, ","), "couch,amqp"},
		{strings.Join(c.AMQPHosts, ","), "a:1,b:2"}, {c.APIListen, "off"}, {c.StateFile, "off"}, {c.TTLMax.String(), "1m0s"}, {c.Namespace, "jobs"},
		{c.LeaseActorName, ""}, {c.AMQPPassword.Reveal(), `"as it is" `}, {c.CouchDBURL.Get().Host, "couch:5984"},
	} {
		if v[0] != v[1] {
			t.Errorf("%q, want %q", v[0], v[1])
		}
	}
	if !c.AllowVolatile {
		t.Error("yes is not true")
	}
}

// TestPasswordsWithURLDelimiters: each of these once named another host than was meant.
func TestPasswordsWithURLDelimiters(t *testing.T) {
	for _, address := range []string{
		"amqp://u:p@ss#w@rabbit/vh", "amqp://u:12#w@rabbit/vh", "amqp://u:p/hunter2@rabbit/vh", "amqp://u:12/hunter2@rabbit/vh", "amqp://u:p?w@rabbit",
		"amqp://u:hunter2%zz@rabbit/", "amqp://u:p@ss/w@rabbit:5672",
	} {
		_, err := Load(minimalEnv(Prefix + "AMQP_URL=" + address))
		if assert.ErrorContains(t, err, "percent-encode it", address) {
			assert.ErrorContains(t, err, "_PASSWORD_FILE", address)
			assert.NotContains(t, err.Error(), "hunter2", "%s: %v", address, err)
		}
	}
	for address, host := range map[string]string{
		"amqp://u:p@ss@rabbit/vh": "rabbit", "amqp://u:p%23w%2F@rabbit:5672/vh": "rabbit:5672", "amqp://u:p@rabbit/team@prod": "rabbit", "amqp://[::1]:5672/": "[::1]:5672",
	} {
		c, err := Load(minimalEnv(Prefix + "AMQP_URL=" + address))
		if assert.NoError(t, err, address) {
			assert.Equal(t, host, c.AMQPURL.Get().Host, address)
		}
	}
}

func TestOptionsWithoutAnEffectAreRefused(t *testing.T) {
	for setting, want := range map[string]string{
		"AMQP_URL=amqp://h/?heartbeat=30":             `unsupported query parameter "heartbeat"`,
		"COUCHDB_URL=http://h:5984/?timeout=3":        `parameter "timeout"`,
		"VALKEY_URL=valkey://h:6379?client_name=x":    "parameters are master_set, cluster, addr",
		"VALKEY_URL=valkey://h:6379/2":                "selects a database other than 0",
		"VALKEY_URL=valkey://h:6379?master_set=a&x=1": `parameter "x"`,
	} {
		_, err := Load(minimalEnv(Prefix + setting))
		assert.ErrorContains(t, err, want, setting)
	}
	for _, setting := range []string{"VALKEY_URL=valkey://h:6379/0?cluster=true&addr=b:1&addr=c:1", "VALKEY_URL=unix:///run/valkey.sock", "VALKEY_URL=redis://h?master_set=x"} {
		_, err := Load(minimalEnv(Prefix + setting))
		assert.NoError(t, err, setting)
	}
}

// TestEveryChoiceIsDocumented: the default is one of them, and each stands in the text.
func TestEveryChoiceIsDocumented(t *testing.T) {
	found := 0
	for _, f := range fields() {
		if len(f.choices) == 0 {
			continue
		}
		found++
		if f.def != "" && !slices.Contains(f.choices, f.def) {
			t.Errorf("%s: the default %q is no choice", f.name, f.def)
		}
		for _, c := range f.choices {
			if f.name != Prefix+"AMQP_LOGIN" && !strings.Contains(strings.ToLower(f.doc), c) {
				t.Errorf("%s: %q is not explained", f.name, c)
			}
		}
	}
	if found < 10 {
		t.Errorf("%d settings have choices", found)
	}
}
