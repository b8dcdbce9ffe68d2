package clients

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestExamplesThatSendLeaseID(t *testing.T) {
	t.Parallel()
	order := amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: []byte(`{"order_id":"order-7"}`)}

	t.Run("pika", func(t *testing.T) {
		t.Parallel()
		checkStaleAttemptRefusedDuringNextLease(t, queueWorker{command: []string{harness.Python, "../orders/named_worker.py"}, env: harness.LibraryPaths(t)}, order, true)
	})

	t.Run("amqplib", func(t *testing.T) {
		t.Parallel()
		paths := harness.LibraryPaths(t, filepath.Join(npmModules(t), "node_modules"))
		checkStaleAttemptRefusedDuringNextLease(t, queueWorker{command: []string{"node", "../orders/named_worker.js"}, env: paths}, order, true)
	})

	t.Run("Celery", func(t *testing.T) {
		t.Parallel()
		leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
		task := celeryJob("")
		task.DeliveryMode, task.Headers["task"], task.Body = amqp091.Persistent, "named_tasks.ship", []byte(`[[],{"order_id":"order-7"},{}]`)
		checkStaleAttemptRefusedDuringNextLease(t, queueWorker{
			command: strings.Fields(harness.Python + " -m celery --workdir ../orders -A named_tasks worker -c 2 --without-mingle --without-gossip"),
			env:     harness.LibraryPaths(t),
		}, task, false)
	})
}

// checkStaleAttemptRefusedDuringNextLease delays the write of a job's first run until the same sidecar holds the lease of its second
// run. If that write did not name its lease, it would pass under the new one. The worker has no event socket, so nothing cancels that run.
func checkStaleAttemptRefusedDuringNextLease(t *testing.T, k queueWorker, job amqp091.Publishing, publishes bool) {
	t.Helper()
	w := harness.NewWorld(t)
	requireLeaseIDInPolicy(w)
	require.NoError(t, w.Channel.QueueBind(w.Queue+".done", w.Queue+".done", "amq.topic", false, nil))
	s := w.Start("guarded", "FENCERIDER_LEND_PAUSE=1s")
	s.WaitReady()
	first := delayFirstWrite(t, s.Couch)
	beginWorker(w, &harness.Sidecar{Couch: first.address, AMQP: s.AMQP}, k)
	order := keyOfDefaults(t, "order-7")

	require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, job))
	require.True(t, harness.WaitForSignal(first.reached), "the first run does not write")
	w.InvalidateLease(order, leaseclient.StateRevoked)
	leasetest.Eventually(t, "the retry has its lease", func() bool { return w.LastToken(order) == 2 })
	close(first.resume)

	assert.Equal(t, "lease_lost", harness.Receive(t, "the first run's write is answered", first.code))
	leasetest.Eventually(t, "the retry writes", func() bool {
		a, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/order-7", "")
		return err == nil && a.JSON()["count"] == 1.0 && harness.StampToken(a) == 2
	})
	if publishes {
		leasetest.Eventually(t, "the retry publishes", func() bool {
			message, _, err := w.Channel.Get(w.Queue+".done", true)
			return err == nil && harness.Token(message) == 2
		})
	}
}

// keyOfDefaults returns a key's identity under a policy without defaults of its own.
func keyOfDefaults(t *testing.T, key string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{
		TenantID: "default", ProgramID: "default", TargetNamespace: "default", TargetID: key, ActorName: "default",
	}.Normalize()
	require.NoError(t, err)
	return id
}

// requireLeaseIDInPolicy gives sidecars the examples' policy with the world's names, and declares a queue for the workers' messages.
// With names_lease, a retry starts although the sidecar has seen no write of the first.
func requireLeaseIDInPolicy(w *harness.World) {
	t := w.T
	t.Helper()
	policy, err := os.ReadFile(harness.ExampleFile(t, "orders/policy.yaml"))
	require.NoError(t, err)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, strings.ReplaceAll(string(policy), "queue: jobs", "queue: "+w.Queue+", lost_job: names_lease"))
	_, err = w.Channel.QueueDeclare(w.Queue+".done", false, false, true, false, nil)
	require.NoError(t, err)
	// Celery creates an exchange with the name of its queue.
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(w.Queue, false, false) })
}

// delayedWrite is the first write that passes a relay between a worker and its sidecar.
type delayedWrite struct {
	address         string
	reached, resume chan struct{}
	// code gets the sidecar's code of refusal, which is empty if the write has passed.
	code chan string
}

// delayFirstWrite starts a relay that holds the first write until resume is closed, and later writes until the first is answered.
func delayFirstWrite(t testing.TB, sidecar string) delayedWrite {
	t.Helper()
	first := delayedWrite{reached: make(chan struct{}), resume: make(chan struct{}), code: make(chan string, 1)}
	answered := make(chan struct{})
	await := func(event <-chan struct{}) {
		select {
		case <-event:
		case <-t.Context().Done():
		}
	}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: sidecar})
	var writes atomic.Int32
	relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method != http.MethodPut:
		case writes.Add(1) > 1:
			await(answered)
		default:
			close(first.reached)
			await(first.resume)
			defer close(answered)
			defer func() { first.code <- w.Header().Get("Fencerider-Code") }()
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(relay.Close)
	first.address = relay.Listener.Addr().String()
	return first
}
