package e2e

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// faultFixture is a sidecar whose ways to the three servers can fail, with a worker that has the first of two jobs of the target x.
type faultFixture struct {
	*harness.Sidecar
	couch, store, broker *leasetest.Link
	ch                   *amqp091.Channel
	jobs                 <-chan amqp091.Delivery
	first                amqp091.Delivery
}

func newFaultFixture(t *testing.T, prefetch int, settings ...string) *faultFixture {
	t.Helper()
	return newFaultFixtureWithBuild(t, "plain", prefetch, settings...)
}

func newFaultFixtureWithBuild(t *testing.T, build string, prefetch int, settings ...string) *faultFixture {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs()
	l := &faultFixture{}
	var couch, store, broker string
	l.couch, couch = harness.Link(t, w.Couch)
	l.store, store = harness.Link(t, w.Valkey)
	l.broker, broker = harness.Link(t, w.AMQP)
	l.Sidecar = w.Start(build, append([]string{
		"FENCERIDER_COUCHDB_URL=" + couch, "FENCERIDER_VALKEY_URL=" + store, "FENCERIDER_AMQP_URL=" + broker,
		"FENCERIDER_REGISTRY_URL=" + w.Couch.String(), "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_WRITE_TIMEOUT=1m",
	}, settings...)...)
	l.WaitReady()
	publishJobs(w, w.Queue+"-jobs", "x", "x")
	l.ch, l.jobs = startConsumer(l.Sidecar, w.Queue+"-jobs", prefetch)
	l.first = expectNextJob(w, l.jobs, 0)
	return l
}

// put writes the document x, and returns the status.
func (l *faultFixture) put(fields string) int {
	answer, err := l.Put("x", `{"target":"x",`+fields+`}`)
	assert.NoError(l.World.T, err, "write")
	return answer.Code
}

// publish sends a result of the target x on a channel in confirm mode.
func (l *faultFixture) publish(ch *amqp091.Channel) *amqp091.DeferredConfirmation {
	confirm, err := ch.PublishWithDeferredConfirm("", l.World.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}})
	require.NoError(l.World.T, err, "publish")
	return confirm
}

func TestWorkersOwnHandlingCountsInAnOutageOfCouchDB(t *testing.T) {
	t.Parallel()
	for name, handle := range map[string]func(*faultFixture) error{
		"a retry without confirms": func(l *faultFixture) error {
			l.publish(l.ch)
			return l.first.Ack(false)
		},
		"a note": func(l *faultFixture) error {
			l.couch.SetDown(false)
			leasetest.Eventually(l.World.T, "the note is stored", func() bool { return l.put(`"state":"failed"`) == http.StatusCreated })
			return l.first.Ack(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newFaultFixture(t, 1)

			l.couch.SetDown(true)
			require.Equal(t, http.StatusServiceUnavailable, l.put(`"state":"done"`))
			require.NoError(t, handle(l))
			expectNextJob(l.World, l.jobs, 1)
		})
	}
}

func TestAcknowledgedJobWaitsUntilCouchDBIsBack(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 1)
	l.couch.SetDown(true)
	require.Equal(t, http.StatusServiceUnavailable, l.put(`"state":"done"`))
	require.NoError(t, l.first.Ack(false))
	waitForJobStatus(l.Sidecar, "when CouchDB responds again")
	require.Empty(t, l.jobs, "the job runs during the outage")
	l.couch.SetDown(false)
	again := expectNextJob(l.World, l.jobs, 0)
	require.Equal(t, http.StatusCreated, l.put(`"state":"done"`))
	require.NoError(t, again.Ack(false))
	expectNextJob(l.World, l.jobs, 1)
}

func TestShortStoreOutageOnlyPausesAJob(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 1)
	results := l.Worker().Channel
	pause := func(begin func()) {
		l.store.SetDown(true)
		begin()
		waitForJobStatus(l.Sidecar, "is waiting for the lease store")
		l.store.SetDown(false)
	}

	var stored func() int
	pause(func() { stored = harness.Async(t, func() int { return l.put(`"state":"done"`) }) })
	assert.Equal(t, http.StatusCreated, stored(), "the document")

	var confirm *amqp091.DeferredConfirmation
	pause(func() { confirm = l.publish(results) })
	assert.True(t, confirm.Wait(), "the message is confirmed")

	l.store.SetDown(true)
	require.NoError(t, l.first.Ack(false))
	leasetest.Eventually(t, "the sidecar misses the store", func() bool { ready, _ := l.Readiness(); return !ready })
	l.store.SetDown(false)

	expectNextJob(l.World, l.jobs, 1)
	assert.Len(t, l.World.DrainQueue(), 1, "the results")
}

func TestSlowCouchDBOnlyDelaysAJob(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s")
	release := l.couch.HoldReplies()
	defer release()
	stored := harness.Async(t, func() int { return l.put(`"state":"done"`) })
	waitForJobStatus(l.Sidecar, "is waiting for CouchDB, which is slow")
	time.AfterFunc(14*time.Second, release) // CouchDB is slower than the write's time limit
	assert.Equal(t, http.StatusCreated, stored(), "the document")
	require.NoError(t, l.first.Ack(false))
	expectNextJob(l.World, l.jobs, 1)
}

func TestSlowBrokerOnlyDelaysAJob(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 1)
	results := l.Worker().Channel
	require.True(t, l.publish(results).Wait(), "the first message is confirmed")

	release := l.broker.HoldReplies()
	defer release()
	time.AfterFunc(16*time.Second, release) // the broker is slower than the arrival bound, and than three heartbeats
	second := l.publish(results)
	newConnection := harness.Async(t, l.Worker)
	leasetest.Eventually(t, "the status shows the wait", func() bool {
		require.False(t, results.IsClosed(), "the worker has lost its channel")
		return statusHas(l.Sidecar, "is waiting for RabbitMQ")
	})

	require.True(t, second.Wait(), "the second message is confirmed")
	require.True(t, l.publish(newConnection().Channel).Wait(), "the message on a new connection is confirmed")
	require.NoError(t, l.first.Ack(false))

	expectNextJob(l.World, l.jobs, 1)
	assert.Len(t, l.World.DrainQueue(), 3, "the results")
}

func TestOnlyRepeatingTheSameWriteClearsARefusal(t *testing.T) {
	t.Parallel()
	for state, next := range map[string]int{"done": 1, "failed": 0} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			l := newFaultFixture(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s")
			l.store.SetDown(true)
			require.Equal(t, http.StatusServiceUnavailable, l.put(`"state":"done"`))
			l.store.SetDown(false)
			leasetest.Eventually(t, "the second write is stored", func() bool { return l.put(`"state":"`+state+`"`) == http.StatusCreated })
			require.NoError(t, l.first.Ack(false))
			expectNextJob(l.World, l.jobs, next)
		})
	}
}

func TestRequeuedJobKeepsItsPosition(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 10)
	waitForJobStatus(l.Sidecar, "waiting")
	require.NoError(t, l.first.Nack(false, true))
	require.NoError(t, expectNextJob(l.World, l.jobs, 0).Ack(false))
	expectNextJob(l.World, l.jobs, 1)
}

func TestPublishRightAfterTheAck(t *testing.T) {
	t.Parallel()
	for name, overtaken := range map[string]bool{"arrives": false, "is counted as lost behind another sidecar": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newFaultFixtureWithBuild(t, "guarded", 1)
			w, results := l.World, l.Worker().Channel
			require.NoError(t, l.ch.Cancel(l.first.ConsumerTag, false))

			// The store releases the lease, and the sidecar reads the message before it hears of that.
			l.ArmFailpoint("leases.after-release")
			require.NoError(t, l.first.Ack(false))
			l.WaitForFailpoint("leases.after-release")
			w.WaitForRelease("x")
			if overtaken {
				w.StartWithLease("plain", "x")
			}

			asked := l.store.Seen("acknowledged just before")
			confirm, err := results.PublishWithDeferredConfirm("", w.Queue, false, false, amqp091.Publishing{
				Headers: amqp091.Table{"target": "x"}, Body: []byte("acknowledged just before"),
			})
			require.NoError(t, err)
			harness.Receive(t, "the sidecar asks the store", asked)
			l.ReleaseFailpoint("leases.after-release")

			assert.Equal(t, !overtaken, confirm.Wait(), "the message is confirmed")
			assert.Equal(t, overtaken, len(w.DrainQueue()) == 0, "the message is missing")
			assert.Equal(t, overtaken, l.Metric(`fencerider_alerts_total{kind="lost_result"}`) == 1, "the loss is counted")
		})
	}
}

func TestJobIsKeptWhenItsDocumentHasAHigherToken(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 1)
	w := l.World
	require.Equal(t, http.StatusCreated, l.put(`"state":"new"`))
	doc := w.Direct(http.MethodGet, "/x", "", http.StatusOK).Body
	ahead := strings.Replace(doc, `"fencing_token":`, `"fencing_token":9`, 1)
	rev := w.Direct(http.MethodPut, "/x", ahead, http.StatusCreated).JSON()["rev"].(string)
	answer, err := l.Put("x", `{"target":"x","_rev":"`+rev+`"}`)
	require.NoError(t, err)
	assert.Contains(t, answer.Body, "--from-documents "+w.DB)
	require.NoError(t, l.first.Ack(false))
	expectNextJob(w, l.jobs, 0)
}

func TestDroppedResultIsShown(t *testing.T) {
	t.Parallel()
	l := newFaultFixture(t, 1)
	answer, err := l.Put("x", `{"names":"no target"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, answer.Code)
	require.NoError(t, l.first.Ack(false))
	expectNextJob(l.World, l.jobs, 1)
	waitForJobStatus(l.Sidecar, "dropped results")
	assert.InDelta(t, 1, l.Metric(`fencerider_alerts_total{kind="lost_result"}`), 0)
	leasetest.Eventually(t, "the log names the loss", func() bool { return strings.Contains(l.Logs(), "a result is lost") })
}
