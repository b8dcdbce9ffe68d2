package rabbitmq

import (
	"crypto/rand"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// realBroker is a job queue on the RabbitMQ of the tests. The queue's name needs quoting in a
// shell, in Erlang, in JSON and in a pattern.
type realBroker struct {
	*amqp091.Channel
	t           *testing.T
	control     Ctl
	url         *url.URL
	queue, dead string
	version     string
	// calls is a file that gets one line for each call of rabbitmqctl.
	calls string
}

func newRealBroker(t *testing.T) *realBroker {
	t.Helper()
	services, err := filepath.Abs("../../../../../deploy/services.sh")
	require.NoError(t, err)
	dir := t.TempDir()
	b := &realBroker{t: t, url: leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL"), queue: rand.Text() + ` "jöbs+($1\`, calls: dir + "/calls"}
	b.dead = DeadQueue(b.queue)
	// The script gives rabbitmqctl no standard input, like `docker exec` without -i.
	script := fmt.Sprintf(`echo >>%q; exec %q ctl %q "$@" </dev/null`, b.calls, services, leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR"))
	require.NoError(t, os.WriteFile(dir+"/ctl", []byte(script), 0o600))
	b.control = Ctl{Line: "sh " + dir + "/ctl", Environ: os.Environ()}

	conn, err := amqp091.Dial(b.url.String())
	require.NoError(t, err)
	b.version = fmt.Sprint(conn.Properties["version"])
	b.Channel, err = conn.Channel()
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = b.QueueDelete(b.dead, false, false, false)
		_ = b.ExchangeDelete(deadLetterExchange(b.queue), false, false)
		_ = conn.Close()
	})
	return b
}

func (b *realBroker) callCount() int {
	b.t.Helper()
	lines, err := os.ReadFile(b.calls)
	require.NoError(b.t, err)
	return strings.Count(string(lines), "\n")
}

// eval runs steps of Erlang in the default virtual host.
func (b *realBroker) eval(steps ...string) []row {
	b.t.Helper()
	rows, err := b.control.call(b.t.Context(), "/", steps...)
	require.NoError(b.t, err)
	return rows
}

func (b *realBroker) declare(queue string, arguments amqp091.Table) {
	b.t.Helper()
	_, err := b.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(b.t, err)
	b.t.Cleanup(func() { _, _ = b.QueueDelete(queue, false, false, false) })
}

func (b *realBroker) take(queue string) (d amqp091.Delivery) {
	b.t.Helper()
	leasetest.Eventually(b.t, "a message is in "+queue, func() (found bool) {
		var err error
		d, found, err = b.Get(queue, false)
		require.NoError(b.t, err)
		return found
	})
	return d
}

func (b *realBroker) workerRejects(body string) {
	b.t.Helper()
	require.NoError(b.t, b.Publish("", b.queue, false, false, amqp091.Publishing{Body: []byte(body)}))
	require.NoError(b.t, b.take(b.queue).Reject(false))
}

func (b *realBroker) assertLength(queue string, messages int) {
	b.t.Helper()
	leasetest.Eventually(b.t, queue+" has its messages", func() bool {
		q, err := b.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(b.t, err)
		return q.Messages == messages
	})
}
