package manual

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// rejectSharedJob dead-letters a job that a topic exchange has also delivered to a second queue, so
// that resend can't use the original exchange. It returns the job's routing key.
func rejectSharedJob(d *harness.DeadLetters) (key string) {
	key = d.Queue + ".paid"
	other, err := d.Channel.QueueDeclare("", false, false, true, false, nil)
	require.NoError(d.T, err)
	for _, queue := range []string{d.Queue, other.Name} {
		require.NoError(d.T, d.Channel.QueueBind(queue, key, "amq.topic", false, nil))
	}
	require.NoError(d.T, d.Channel.Publish("amq.topic", key, false, false, amqp091.Publishing{}))
	require.NoError(d.T, take(d).Reject(false))
	d.WaitForDepth(d.Dead, 1)
	return key
}

// awaitNodeStatistics waits until the management API lists the broker's plugins, which it does only
// some seconds after the broker has started.
func awaitNodeStatistics(d *harness.DeadLetters, management string) {
	leasetest.Eventually(d.T, "the management API lists the plugins", func() bool {
		response, err := http.Get("http://" + d.AMQP.User.String() + "@" + management + "/api/nodes")
		require.NoError(d.T, err)
		defer response.Body.Close()
		nodes, err := io.ReadAll(response.Body)
		require.NoError(d.T, err)
		return strings.Contains(string(nodes), "enabled_plugins")
	})
}

func administratorKeepsTheRoutingKeyOfASharedJob(r hostedQueue) {
	key := rejectSharedJob(r.DeadLetters)
	awaitNodeStatistics(r.DeadLetters, r.management)

	r.expectExit(0, "resend")

	assert.Equal(r.T, key, take(r.DeadLetters).RoutingKey)
}

// The worker's permissions come from RabbitMQ's HTTP backend, so resend can't read them. The same
// is true of LDAP and OAuth.
func TestWorkerFromAnotherAuthBackendCanRetryAResentJob(t *testing.T) {
	t.Parallel()
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		verdict := "allow"
		if r.FormValue("permission") == "write" && !slices.Contains([]string{"", "amq.default"}, r.FormValue("name")) {
			verdict = "deny"
		}
		_, _ = io.WriteString(w, verdict)
	}))
	t.Cleanup(backend.Close)
	conf := "auth_backends.1 = internal\nauth_backends.2 = http\n"
	for _, check := range []string{"user", "vhost", "resource", "topic"} {
		conf += "auth_http." + check + "_path = " + backend.URL + "\n"
	}
	broker, management := harness.NewBrokerWithManagementAPI(t, conf, "rabbitmq_auth_backend_http")

	for name, resend := range map[string]func(*harness.DeadLetters) *exec.Cmd{
		"rabbitmqctl":    func(d *harness.DeadLetters) *exec.Cmd { return d.RabbitmqctlCommand(broker.Dir(), "resend") },
		"management API": func(d *harness.DeadLetters) *exec.Cmd { return d.ManagementAPICommand(management, "resend") },
	} {
		t.Run(name, func(t *testing.T) {
			w := harness.NewWorld(t)
			w.UseBroker(broker)
			d := harness.NewDeadLetters(t, w, nil)
			login := url.URL{Scheme: "amqp", Host: d.AMQP.Host, User: url.UserPassword("worker", "word")}
			connection, err := amqp091.Dial(login.String())
			require.NoError(t, err)
			defer connection.Close()
			worker, err := connection.Channel()
			require.NoError(t, err)
			rejectSharedJob(d)
			awaitNodeStatistics(d, management)

			harness.MustRun(t, resend(d))

			job := take(d)
			require.NoError(t, job.Ack(false))
			require.NoError(t, worker.Publish(job.Exchange, job.RoutingKey, false, false, amqp091.Publishing{MessageId: "retry"}))
			assert.Equal(t, "retry", take(d).MessageId)
		})
	}
}
