package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/config"
)

func TestWorkersAddressesLeadToTheSidecar(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ given, want string }{
		"none":              {"", "COUCHDB_URL=http://127.0.0.1:5984/ AMQP_URL=amqp://127.0.0.1:5672/set CELERY_BROKER_URL=amqp://127.0.0.1:5672/set"},
		"database":          {"COUCHDB_URL=http://u:p@db/results", "COUCHDB_URL=http://u:p@127.0.0.1:5984/results"},
		"another host":      {"COUCHDB_URL=http://u:p@gateway/couch", "COUCHDB_URL=http://127.0.0.1:5984/"},
		"login of sidecar":  {"COUCHDB_URL=http://u:p@db FENCERIDER_COUCH_LOGIN=sidecar", "COUCHDB_URL=http://127.0.0.1:5984/"},
		"Celery's broker":   {"CELERY_BROKER_URL=pyamqp://u:p@mq/v?a=b", "CELERY_BROKER_URL=amqp://u:p@127.0.0.1:5672/v?a=b"},
		"broker to read":    {"CELERY_BROKER_READ_URL=amqp://mq/v", "CELERY_BROKER_READ_URL=amqp://127.0.0.1:5672/v"},
		"Celery's command":  {"BROKER_URL=amqp://u:p@mq:5672/v CELERY_BROKER=pyamqp://mq/w", "BROKER_URL=amqp://u:p@127.0.0.1:5672/v CELERY_BROKER=amqp://127.0.0.1:5672/w"},
		"librabbitmq":       {"BROKER_URL=librabbitmq://mq/v;librabbitmq://u:p@other/v", "BROKER_URL=amqp://127.0.0.1:5672/v"},
		"a second broker":   {"BROKER_URL=amqp://other/v CELERY_BROKER=mq:5672", "BROKER_URL=amqp://other/v CELERY_BROKER=mq:5672"},
		"Celery with Redis": {"CELERY_BROKER_URL=redis://r/1", "CELERY_BROKER_URL=redis://r/1 AMQP_URL=amqp://127.0.0.1:5672/set"},
	} {
		environ := strings.Fields("FENCERIDER_COUCHDB_URL=http://s:secret@db FENCERIDER_AMQP_URL=amqp://s:secret@mq/set " + c.given)
		settings, err := config.LoadPartial(environ)
		require.NoError(t, err)
		env := childEnv(environ, []string{"celery", "worker"}, settings)
		if all := strings.Join(env, " "); strings.Contains(all, "secret") || strings.Contains(all, "mq/") {
			t.Errorf("%s: the worker gets a password of the sidecar, or a direct address: %s", name, all)
		}
		for _, want := range strings.Fields(c.want) {
			if !slices.Contains(env, want) {
				t.Errorf("%s: the worker lacks %s in %v", name, want, env)
			}
		}
	}
}

func TestExecWarnsOfAnAddressThatTheWorkerLoses(t *testing.T) {
	env := []string{
		"FENCERIDER_VALKEY_URL=valkey://127.0.0.1:1", "FENCERIDER_COUCHDB_URL=http://127.0.0.1:1", "FENCERIDER_SOCKET_DIR=" + t.TempDir(),
		"COUCHDB_URL=http://127.0.0.1:1", "AMQP_URL=amqp://worker:hunter2@127.0.0.1:1",
	}

	// The missing policy stops the sidecar before it connects.
	_, _, errs := exec(t, env, "exec", "--policy", "/nowhere", "--", "true")

	assert.Contains(t, errs, "FENCERIDER_AMQP_URL: is not set")
	assert.NotContains(t, errs, "FENCERIDER_COUCHDB_URL")
	assert.NotContains(t, errs, "hunter2")
}

func TestUnredirectedCeleryBrokerLogsWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		given, command string
		warnings       int
	}{
		{"BROKER_URL=amqp://alias", "python3 -m celery worker", 1},
		{"CELERY_BROKER=alias", "/usr/bin/celery worker", 1},
		{"BROKER_URL=amqp://mq CELERY_BROKER=amqp://alias", "celery worker", 0},
		{"BROKER_URL=redis://r", "celery worker", 0},
		{"BROKER_URL=amqp://other", "./worker", 0},
		{"BROKER_URL=amqp://mq", "./worker", 1},
	} {
		environ := strings.Fields("FENCERIDER_AMQP_URL=amqp://mq " + c.given)
		settings, err := config.LoadPartial(environ)
		require.NoError(t, err)
		core, logs := observer.New(zap.WarnLevel)

		warnAboutBypasses(zap.New(core), settings, childEnv(environ, strings.Fields(c.command), settings), strings.Fields(c.command))

		assert.Equal(t, c.warnings, logs.Len(), "%+v", c)
	}
}
