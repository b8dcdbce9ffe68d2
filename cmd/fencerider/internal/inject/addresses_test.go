package inject

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// noAddress is in the warning about a worker without a redirected address.
const noAddress = "none of its addresses were redirected"

// withVariables returns a deployment whose worker has some NAME=VALUE. A name alone has its value in a secret.
func withVariables(list string) string {
	var items []string
	for v := range strings.FieldsSeq(list) {
		if name, value, shown := strings.Cut(v, "="); shown {
			items = append(items, fmt.Sprintf("{name: %s, value: %q}", name, value))
		} else {
			items = append(items, "{name: "+name+", valueFrom: {secretKeyRef: {name: s}}}")
		}
	}
	return deployment("", "env: ["+strings.Join(items, ", ")+"]")
}

func valuesIn(manifest string) map[string]string {
	return variablesOf(mustParse(manifest).get("spec", "template", "spec", "containers").named("worker")).values
}

func TestRedirectedAddressesKeepTheirFormat(t *testing.T) {
	// In want, ~ is the sidecar's host. Without want, the given variables stay.
	for _, c := range []struct{ given, flag, want, warning string }{
		{given: "RABBITMQ_HOST=mq RABBITMQ_VHOST=shop", want: "RABBITMQ_HOST=~ RABBITMQ_VHOST=shop"},
		{given: "SPRING_RABBITMQ_HOST=mq SPRING_RABBITMQ_PORT=30672", want: "SPRING_RABBITMQ_HOST=~ SPRING_RABBITMQ_PORT=5672"},
		{given: "RabbitMq__HostName RabbitMq__Port RabbitMq__Ssl=false", want: "RabbitMq__HostName=~ RabbitMq__Port=5672"},
		{given: "DB_HOST=db DB_PORT=5984 PG_HOST=db PG_PORT=5432", want: "DB_HOST=~ PG_HOST=db PG_PORT=5432"},
		{given: "RABBITMQ_HOST=localhost", want: "RABBITMQ_HOST=~"},
		{given: "SPRING_RABBITMQ_ADDRESSES=a:5672,b:5672", want: "SPRING_RABBITMQ_ADDRESSES=~:5672"},
		{given: "COUCHDB_NODES=a,b", want: "COUCHDB_NODES=~"},
		{given: "B=amqp://a/v,amqp://b/v", want: "B=amqp://~:5672/v"},
		{given: "B=amqp://a:5672,b:5672/v", want: "B=amqp://~:5672/v"},
		{given: "RABBITMQ_HOST=mq A=amqp://$(RABBITMQ_HOST)/v B=amqp://mq:5672", want: "RABBITMQ_HOST=~ A=amqp://~:5672/v B=amqp://~:5672"},
		{given: "H=db P=5984 DB=http://$(H):$(P)/orders", want: "DB=http://~:5984/orders"},
		{given: "COUCH_HOST COUCH_PORT DB=http://$(COUCH_HOST):$(COUCH_PORT)/orders", want: "DB=http://~:5984/orders"},
		{given: "BASE=http://db:5984 COUCHDB_URL=$(BASE)/a COUCH_URL=$(BASE)/b", want: "COUCHDB_URL=http://~:5984/a COUCH_URL=http://~:5984/b"},
		{given: "DB=$(COUCHDB_URL)/orders", want: "DB=http://~:5984/orders"},
		{given: "BASE COUCHDB_URL=$(BASE)/orders", want: "COUCHDB_URL=http://~:5984/orders", warning: "doesn't show"},
		{given: "R=redis://r CELERY_BROKER_URL=$(R)/0", want: "CELERY_BROKER_URL=redis://r/0", warning: noAddress},

		{given: "MQ=mq MQ_PORT=1", flag: "MQ", want: "MQ=~ MQ_PORT=5672"},
		{given: "MQ_HOST_PORT=mq:1", flag: "MQ_HOST_PORT", want: "MQ_HOST_PORT=~:5672"},
		{given: "A=b", flag: "MQ_HOST,MQ_PORT", want: "MQ_HOST=~ MQ_PORT=5672"},
		{given: "MQ_HOST", flag: "MQ_HOST", want: "MQ_HOST=amqp://~:5672", warning: "--amqp-env MQ_HOST,MQ_PORT"},
		{given: "A=b", flag: "MQ_HOST", want: "MQ_HOST=amqp://~:5672", warning: "--amqp-env MQ_HOST,MQ_PORT"},
		{given: "MQ_HOST", flag: "MQ_HOST,MQ_PORT", want: "MQ_HOST=~ MQ_PORT=5672"},
		{given: "MQ_HOST", flag: "MQ_HOST=/v", want: "MQ_HOST=amqp://~:5672/v"},
		{given: "MQ_URL=changeme", flag: "MQ_URL", want: "MQ_URL=amqp://~:5672", warning: "doesn't show"},
		{given: "MQ_HOST=mq MQ_TLS=true", flag: "MQ_HOST", want: "MQ_HOST=~", warning: "without TLS"},
		{given: "A=b", flag: "AMQP_URL"},
		{given: "AMQP_CONNECTION_STRING=PLACEHOLDER", flag: "AMQP_CONNECTION_STRING", want: "AMQP_CONNECTION_STRING=amqp://~:5672", warning: "doesn't show"},
		{given: "AMQP_BROKER=changeme", flag: "AMQP_BROKER", want: "AMQP_BROKER=amqp://~:5672", warning: "--amqp-env AMQP_BROKER,AMQP_BROKER_PORT"},
		{given: "MQ=mq", flag: "MQ,MQ_PORT", want: "MQ=~ MQ_PORT=5672"},
		{given: "MQ=mq.shop.svc", flag: "MQ", want: "MQ=~"},
		{given: "AMQP_BROKER=mq", want: "AMQP_BROKER=~"},
		{given: "MQ_USER=amqp://mq/v", flag: "MQ_USER", want: "MQ_USER=amqp://~:5672/v"},
		{given: "MQ_USER", flag: "MQ_USER=/", want: "MQ_USER=amqp://~:5672/"},
		{given: "RABBITMQ_HOST=mq RABBITMQ_PASSWORD RABBITMQ_PASS=x AMQP_HOST_USER=u COUCH_URL_PASSWORD", want: "RABBITMQ_HOST=~ RABBITMQ_PASS=x"},
		{given: "CELERY_BROKER", warning: "in CELERY_BROKER;"},

		{given: "A=b", warning: noAddress},
		{given: "MESSENGER_TRANSPORT_DSN REDIS_HOST=localhost", warning: noAddress},
		{given: "KAFKA_BROKERS=k:9092 WAIT_HOSTS=mq:5672", warning: noAddress},
		{given: "MQ_HOST=rabbitmq", warning: "in MQ_HOST;"},
		{given: "RABBITMQ_HOST", warning: "in RABBITMQ_HOST;"},
		{given: "RABBITMQ_HOST=mq RABBITMQ_PORT=5671", warning: "in RABBITMQ_HOST;"},
		{given: "RABBITMQ_HOST=mq RABBITMQ_SSL_ENABLED=true", warning: "in RABBITMQ_HOST;"},
		{given: "RABBITMQ_HOST=mq API=http://$(RABBITMQ_HOST):15672", want: "API=http://mq:15672", warning: "in RABBITMQ_HOST;"},
		{given: "B=amqp://a RABBITMQ_HOST=b", want: "B=amqp://~:5672 RABBITMQ_HOST=b", warning: "in RABBITMQ_HOST;"},
		{given: "AMQP_URL RABBITMQ_HOST=b", want: "RABBITMQ_HOST=b", warning: "in RABBITMQ_HOST;"},
		{given: "RABBITMQ_HOST=mq RABBITMQ_NODE_PORT=5673", warning: "in RABBITMQ_HOST;"},
		{given: "RABBITMQ_NODES=3", warning: noAddress},
		{given: "USE_RABBITMQ_SERVER=true", warning: noAddress},
		{given: "QUEUE=mq:5672 DB=db:5984/orders", warning: "in QUEUE, DB;"},
		{given: "RABBITMQ_SERVER RMQ_HOST MQ_URL", warning: "in RABBITMQ_SERVER, RMQ_HOST, MQ_URL;"},
		{given: "ConnectionStrings__RabbitMQ=host=mq;username=u", warning: "in ConnectionStrings__RabbitMQ;"},
	} {
		t.Run(c.given, func(t *testing.T) {
			source := withVariables(c.given)

			out, warnings, err := run(Injector{Flags: flags{"image": "f:1", "amqp-env": c.flag}}, source)

			require.NoError(t, err)
			assert.Subset(t, valuesIn(out), valuesIn(withVariables(strings.ReplaceAll(cmp.Or(c.want, c.given), "~", "127.0.0.1"))))
			assert.Contains(t, warnings, c.warning)
			assert.Equal(t, c.warning == "", warnings == "", warnings)

			again, later, err := run(Injector{}, out)
			require.NoError(t, err)
			assert.Equal(t, out, again)
			assert.Equal(t, strings.Contains(warnings, noAddress), strings.Contains(later, noAddress))

			assert.Equal(t, valuesIn(source), valuesIn(must(t, Injector{Undo: true}, out)))
		})
	}
}

func TestHostsInTheCommandAreRead(t *testing.T) {
	for _, c := range []struct{ argument, host, warning string }{
		{"--broker=$(RABBITMQ_HOST):5672", "127.0.0.1", ""},
		{"--broker=$RABBITMQ_HOST:5672", "127.0.0.1", ""},
		{"wait-for mq:5672", "127.0.0.1", ""},
		{"--database=db:5984", "127.0.0.1", "in its command;"},
		{"--api=http://$(RABBITMQ_HOST):15672", "mq", "in RABBITMQ_HOST;"},
		{"--broker=${RABBITMQ_HOST}:5673", "mq", "in RABBITMQ_HOST;"},
	} {
		source := deployment("", fmt.Sprintf("args: [%q]\n        env: [{name: RABBITMQ_HOST, value: mq}]", c.argument))

		out, warnings, err := run(Injector{Flags: flags{"image": "f:1"}}, source)

		require.NoError(t, err)
		assert.Equal(t, c.host, valuesIn(out)["RABBITMQ_HOST"], c.argument)
		assert.Contains(t, warnings, c.warning)
		assert.Equal(t, c.warning == "", warnings == "", warnings)
	}
}

func TestUpgradeLeavesAHostThatWasDirect(t *testing.T) {
	earlier := strings.Replace(must(t, Injector{}, withVariables("OTHER=mq")), "OTHER", "RABBITMQ_HOST", 1)

	out, warnings, err := run(Injector{}, earlier)

	require.NoError(t, err)
	assert.Equal(t, "mq", valuesIn(out)["RABBITMQ_HOST"])
	assert.Contains(t, warnings, noAddress)
}

func TestUndoRestoresAllButThePasswords(t *testing.T) {
	for _, value := range []string{
		"amqp://u:hunter2@a/v;amqp://u:hunter2@b/v", "amqp://a:5672,amqp://u:hunter2@b", "host=a;password=hunter2;port=1",
		"u:hunter2@a:5672,u:hunter2@b:5672", "amqp://u:hunter2@a:5672,u:hunter2@b:5672",
	} {
		out := must(t, Injector{Flags: flags{"amqp-env": "B"}}, withVariables("B="+value))
		assert.NotContains(t, out, "hunter2")

		back, warnings, err := run(Injector{Undo: true}, out)

		require.NoError(t, err)
		assert.Equal(t, strings.ReplaceAll(value, "hunter2", "PASSWORD"), valuesIn(back)["B"])
		assert.Contains(t, warnings, "the password in B couldn't be restored")
	}
}

func TestFlagThatNamesACredentialIsRefused(t *testing.T) {
	for _, name := range []string{"RABBITMQ_PASSWORD", "RABBITMQ_DEFAULT_PASS", "MQ_USER", "RabbitMq__UserName", "brokerUser", "MQ_PASSWORD_FILE"} {
		for _, value := range []string{"", "=guest"} {
			_, _, err := run(Injector{Flags: flags{"amqp-env": "MQ_HOST, " + name}}, withVariables("MQ_HOST=mq "+name+value))

			assert.ErrorContains(t, err, "--amqp-env lists "+name+", which looks like a username or password")
		}
	}
}

func TestReportNamesTheVariablesOfEachServer(t *testing.T) {
	const noCouchDB = "CouchDB: found no variable to redirect; added COUCHDB_URL (URL)"
	for _, c := range []struct{ given, flag, couchDB, rabbitMQ string }{
		{"A=b", "", noCouchDB, "RabbitMQ: found no variable to redirect; added AMQP_URL (URL)"},
		{"RABBITMQ_HOST=mq RABBITMQ_PORT=5672 RABBITMQ_PASSWORD=x", "", noCouchDB, "RabbitMQ: redirected RABBITMQ_HOST (host); added AMQP_URL (URL)"},
		{"COUCHDB_URL=http://u:p@db B", "B=/v", "CouchDB: redirected COUCHDB_URL (URL)", "RabbitMQ: redirected B (URL)"},
		{"B=amqp://mq", "none", noCouchDB, "RabbitMQ: redirected no variables, because --amqp-env is none"},
	} {
		in := Injector{Flags: flags{"image": "f:1", "amqp-env": c.flag}}
		require.NoError(t, in.Read(strings.NewReader(withVariables(c.given))))
		var again Injector
		require.NoError(t, again.Read(strings.NewReader(in.documents[0])))

		assert.Equal(t, []string{"Deployment crawler: " + c.couchDB, "Deployment crawler: " + c.rabbitMQ}, in.Report())
		assert.Equal(t, in.Report(), again.Report(), "a second run")
	}
}
