package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUnknownSettingSuggestsTheIntendedOneOrNone(t *testing.T) {
	for guess, meant := range map[string]string{
		"JOB_TIMOUT": "JOB_TIMEOUT", "COUCHBD_URL": "COUCHDB_URL", "log_level": "LOG_LEVEL", "POLICY": "POLICY_FILE",
		"RABBITMQ_URL": "AMQP_URL", "RABBIT_URI": "AMQP_URL", "REDIS_URL": "VALKEY_URL", "COUCH_URL": "COUCHDB_URL",
		"COUCHDB_LISTEN": "COUCH_LISTEN",
		"TARGET":         "", "DEBUG": "", "AMQP_USER": "", "LOG_FILE": "", "DATABASE_URL": "", "API_KEYZ": "",
	} {
		_, err := LoadPartial([]string{Prefix + guess + "=x"})

		require.ErrorContains(t, err, "is not a setting")
		_, hint, _ := strings.Cut(err.Error(), "did you mean "+Prefix)
		assert.Equal(t, meant, strings.TrimSuffix(hint, "?"), guess)
	}
}
