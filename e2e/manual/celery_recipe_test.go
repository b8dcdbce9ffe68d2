package manual

import (
	"errors"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Celery runs with the example's policy, its default control messages and the user of the setup script. Its
// producer sends a URL by delay, with a countdown, for a retry and through a chain.
func TestCeleryRecipe(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	w, dir := harness.NewWorld(t), t.TempDir()
	run := func(env []string, command ...string) {
		t.Helper()
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Env = append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", command, out)
	}
	ctl, password := []string{"deploy/services.sh", "ctl", leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")}, filepath.Join(dir, "password")
	harness.MustWrite(t, password, "secret\n")
	run([]string{"CELERY=true", "SIDECAR_USER=" + w.Queue, "SIDECAR_PASSWORD_FILE=" + password, "RABBITMQCTL=" + strings.Join(ctl, " ")}, "deploy/rabbitmq/setup.sh", w.Queue, w.Queue)
	t.Cleanup(func() { run(nil, append(ctl, "delete_user", w.Queue)...) })
	w.UseQueueExample("celery")

	limited, producer := *w.AMQP, harness.AMQPFile(t, "celery_recipe.py")
	limited.User = url.UserPassword(w.Queue, "secret")
	declareDelayQueues(t, limited)
	env := []string{"PYTHONPATH=" + harness.ExampleFile(t, "queue") + ":" + filepath.Dir(producer) + ":" + os.Getenv("PYTHONPATH"), "PYTHONDONTWRITEBYTECODE=1", "WORKER_DATABASE=" + w.DB, "WORKER_QUEUE=" + w.Queue}
	const page = "https://example.com/a b?c=1"
	node := "celery@" + w.Queue
	s := w.StartWith("guarded", &harness.Output{}, []string{"exec", "--", harness.Python, "-m", "celery", "-A", "celery_recipe", "worker", "-c", "2", "-n", node},
		append(env, "FENCERIDER_AMQP_URL="+limited.String(), "FENCERIDER_AMQP_LOGIN=sidecar", "FENCERIDER_COUCH_LOGIN=sidecar")...)
	defer s.Stop()
	run(append(env, "AMQP_URL="+w.AMQP.String(), "COUCHDB_URL="+w.CouchURLWithoutAuth()), harness.Python, producer, page, node)
	leasetest.Eventually(t, "each of the six tasks has counted", func() bool {
		a, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/"+url.PathEscape(page), "")
		return err == nil && a.JSON()["count"] == 6.0 && harness.StampToken(a) > 0
	})
}

// declareDelayQueues does what Celery does from version 5.5 on for the countdowns of a quorum queue. Debian's Celery is older.
func declareDelayQueues(t *testing.T, broker url.URL) {
	t.Helper()
	conn, err := amqp091.Dial(broker.String())
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	const level, delivery = "celery_delayed_0", "celery_delayed_delivery"
	_, err = ch.QueueDeclare(level, false, false, true, false, amqp091.Table{"x-dead-letter-exchange": delivery})
	err = errors.Join(err,
		ch.ExchangeDeclare(level, "topic", true, false, false, false, nil),
		ch.ExchangeDeclare(delivery, "topic", true, false, false, false, nil),
		ch.QueueBind(level, "#", level, false, nil), ch.ExchangeBind(delivery, "#", level, false, nil))
	assert.NoError(t, err, "Celery's user cannot declare the queues of delayed delivery")
}
