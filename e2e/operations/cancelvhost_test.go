package operations

import (
	"net/url"
	"os/exec"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// channelIn opens a channel in a virtual host, at RabbitMQ or at a sidecar.
func channelIn(t *testing.T, at url.URL, vhost string) *amqp091.Channel {
	t.Helper()
	at.Path = "/" + vhost
	at.RawPath = ""
	connection, err := amqp091.Dial(at.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = connection.Close() })
	channel, err := connection.Channel()
	require.NoError(t, err)
	return channel
}

func TestCancelChecksTheVirtualHostOfItsJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("max_requeues: 1000")
	o := harness.WithOperator(w)
	queue, vhost := w.Queue+"-jobs", w.Queue+"-shop"
	rabbitmqctl := func(words ...string) {
		control := []string{"ctl", leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")}
		harness.MustRun(t, exec.Command("deploy/services.sh", append(control, words...)...))
	}
	rabbitmqctl("add_vhost", vhost)
	t.Cleanup(func() { rabbitmqctl("delete_vhost", vhost) })
	rabbitmqctl("set_permissions", "-p", vhost, w.AMQP.User.Username(), ".*", ".*", ".*")
	// Only the queue of that name in the sidecar's own virtual host keeps dead letters.
	code, out := o.Run("dead-letters", "keep", queue)
	require.Zero(t, code, out)
	shop := channelIn(t, *w.AMQP, vhost)
	_, err := shop.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, shop.Publish("", queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "order-7"}, MessageId: "bad"}))
	sidecar := w.Start("plain")
	sidecar.WaitReady()
	jobs, err := channelIn(t, url.URL{Scheme: "amqp", User: w.AMQP.User, Host: sidecar.AMQP}, vhost).Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	harness.AwaitJob(w, jobs)

	code, out = o.Run(o.WithKey(o.SuggestedCancelCommand())...)

	assert.Equal(t, 1, code, out)
	assert.Contains(t, out, "run `VHOST="+vhost+" fencerider dead-letters keep "+queue+"`")

	code, out = o.Cancel(o.SuggestedCancelCommand())

	assert.Zero(t, code, out)
	assert.Contains(t, out, "  VHOST="+vhost+" fencerider dead-letters resend "+queue+" --id bad")
}
