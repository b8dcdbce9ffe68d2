package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/config"
)

func TestRealServerAddressLogsBypassWarning(t *testing.T) {
	t.Parallel()
	const settings = "FENCERIDER_COUCHDB_URL=http://localhost/couch FENCERIDER_AMQP_URL=amqp://mq FENCERIDER_AMQP_HOSTS=mq:5672,mq2:5672 "
	for _, c := range []struct{ given, argument, want string }{
		{given: "DB=http://u:hunter2@127.0.0.1:80/couch/orders", want: "DB"},
		{given: "BROKERS=amqp://other,amqp://u:hunter2@MQ2/v", want: "BROKERS"},
		{given: "NODES=other:5672,mq2:5672", want: "NODES"},
		{given: "RABBITMQ_HOST=mq", want: "RABBITMQ_HOST"},
		{given: "BUS_HOST=mq BUS_PORT=5672", want: "BUS_HOST"},
		{argument: "--broker=amqp://u:hunter2@mq", want: "command line"},
		{given: "COUCHDB_URL=http://localhost/couch/a AMQP_URL=amqp://mq CELERY_BROKER_URL=amqp://mq", argument: "mq"},
		{given: "API=http://localhost/api ADMIN=http://mq:15672 OTHER=amqp://other"},
		{given: "HOSTNAME=mq PGHOST=localhost no_proxy=mq:5672 RABBITMQ_VHOST=mq"},
		{given: "RABBITMQ_HOST=mq RABBITMQ_PORT=15672 COUCHDB_HOST=localhost"},
	} {
		environ := strings.Fields(settings + c.given)
		loaded, err := config.LoadPartial(environ)
		require.NoError(t, err)
		core, logs := observer.New(zap.WarnLevel)

		warnAboutBypasses(zap.New(core), loaded, childEnv(environ, nil, loaded), []string{"worker", c.argument})

		named := ""
		for _, line := range logs.All() {
			named += fmt.Sprint(line.ContextMap()["in"])
			assert.NotContains(t, fmt.Sprint(line), "hunter2")
		}
		assert.Equal(t, c.want, named, c.given)
	}
}
