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

// linked is a sidecar whose ways to the three servers can fail, with a worker that has the first of two jobs of the target x.
type linked struct {
	*harness.Sidecar
	couch, store, broker *leasetest.Link
	ch                   *amqp091.Channel
	jobs                 <-chan amqp091.Delivery
	first                amqp091.Delivery
}

func newLinked(t *testing.T, prefetch int, settings ...string) *linked {
	t.Helper()
	return newLinkedOf(t, "plain", prefetch, settings...)
}

func newLinkedOf(t *testing.T, build string, prefetch int, settings ...string) *linked {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs()
	l := &linked{}
	var couch, store, broker string
	l.couch, couch = harness.Link(t, w.Couch)
	l.store, store = harness.Link(t, w.Valkey)
	l.broker, broker = harness.Link(t, w.AMQP)
	l.Sidecar = w.Start(build, append([]string{
		"FENCERIDER_COUCHDB_URL=" + couch, "FENCERIDER_VALKEY_URL=" + store, "FENCERIDER_AMQP_URL=" + broker,
		"FENCERIDER_REGISTRY_URL=" + w.Couch.String(), "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_WRITE_TIMEOUT=1m",
	}, settings...)...)
	l.Ready()
	publishJobs(w, w.Queue+"-jobs", "x", "x")
	l.ch, l.jobs = taker(l.Sidecar, w.Queue+"-jobs", prefetch)
	l.first = nextJobIs(w, l.jobs, 0)
	return l
}

// puts writes the document x, and returns the status.
func (l *linked) puts(fields string) int {
	answer, err := l.Put("x", `{"target":"x",`+fields+`}`)
	assert.NoError(l.World.T, err, "write")
	return answer.Code
}

// publishes sends a result of the target x on a channel in confirm mode.
func (l *linked) publishes(ch *amqp091.Channel) *amqp091.DeferredConfirmation {
	confirm, err := ch.PublishWithDeferredConfirm("", l.World.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}})
	require.NoError(l.World.T, err, "publish")
	return confirm
}

func TestWorkersOwnHandlingCountsInAnOutageOfCouchDB(t *testing.T) {
	t.Parallel()
	for name, handle := range map[string]func(*linked) error{
		"a retry without confirms": func(l *linked) error {
			l.publishes(l.ch)
			return l.first.Ack(false)
		},
		"a note": func(l *linked) error {
			l.couch.Down(false)
			leasetest.Eventually(l.World.T, "the note is stored", func() bool { return l.puts(`"state":"failed"`) == http.StatusCreated })
			return l.first.Ack(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLinked(t, 1)

			l.couch.Down(true)
			require.Equal(t, http.StatusServiceUnavailable, l.puts(`"state":"done"`))
			require.NoError(t, handle(l))
			nextJobIs(l.World, l.jobs, 1)
		})
	}
}

func TestAcknowledgedJobWaitsUntilCouchDBIsBack(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 1)
	l.couch.Down(true)
	require.Equal(t, http.StatusServiceUnavailable, l.puts(`"state":"done"`))
	require.NoError(t, l.first.Ack(false))
	showsJob(l.Sidecar, "when CouchDB responds again")
	require.Empty(t, l.jobs, "the job runs during the outage")
	l.couch.Down(false)
	again := nextJobIs(l.World, l.jobs, 0)
	require.Equal(t, http.StatusCreated, l.puts(`"state":"done"`))
	require.NoError(t, again.Ack(false))
	nextJobIs(l.World, l.jobs, 1)
}

func TestShortOutageOfTheStoreIsAPauseForAJob(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 1)
	results := l.Worker().Channel
	pause := func(begin func()) {
		l.store.Down(true)
		begin()
		showsJob(l.Sidecar, "waits for the lease store")
		l.store.Down(false)
	}

	var stored func() int
	pause(func() { stored = harness.Meanwhile(t, func() int { return l.puts(`"state":"done"`) }) })
	assert.Equal(t, http.StatusCreated, stored(), "the document")

	var confirm *amqp091.DeferredConfirmation
	pause(func() { confirm = l.publishes(results) })
	assert.True(t, confirm.Wait(), "the message is confirmed")

	l.store.Down(true)
	require.NoError(t, l.first.Ack(false))
	leasetest.Eventually(t, "the sidecar misses the store", func() bool { ready, _ := l.Readiness(); return !ready })
	l.store.Down(false)

	nextJobIs(l.World, l.jobs, 1)
	assert.Len(t, l.World.Received(), 1, "the results")
}

func TestSlowCouchDBIsAWaitForAJob(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s")
	release := l.couch.HoldAnswers()
	defer release()
	stored := harness.Meanwhile(t, func() int { return l.puts(`"state":"done"`) })
	showsJob(l.Sidecar, "waits for CouchDB, which is slow")
	time.AfterFunc(14*time.Second, release) // CouchDB is slower than the write's time limit
	assert.Equal(t, http.StatusCreated, stored(), "the document")
	require.NoError(t, l.first.Ack(false))
	nextJobIs(l.World, l.jobs, 1)
}

func TestSlowBrokerIsAWaitForAJob(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 1)
	results := l.Worker().Channel
	require.True(t, l.publishes(results).Wait(), "the first message is confirmed")

	release := l.broker.HoldAnswers()
	defer release()
	time.AfterFunc(16*time.Second, release) // the broker is slower than the arrival bound, and than three heartbeats
	second := l.publishes(results)
	newConnection := harness.Meanwhile(t, l.Worker)
	leasetest.Eventually(t, "the status shows the wait", func() bool {
		require.False(t, results.IsClosed(), "the worker has lost its channel")
		return statusHas(l.Sidecar, "waits for RabbitMQ")
	})

	require.True(t, second.Wait(), "the second message is confirmed")
	require.True(t, l.publishes(newConnection().Channel).Wait(), "the message on a new connection is confirmed")
	require.NoError(t, l.first.Ack(false))

	nextJobIs(l.World, l.jobs, 1)
	assert.Len(t, l.World.Received(), 3, "the results")
}

func TestOnlyTheSameWriteMakesUpForARefusal(t *testing.T) {
	t.Parallel()
	for state, next := range map[string]int{"done": 1, "failed": 0} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			l := newLinked(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s")
			l.store.Down(true)
			require.Equal(t, http.StatusServiceUnavailable, l.puts(`"state":"done"`))
			l.store.Down(false)
			leasetest.Eventually(t, "the second write is stored", func() bool { return l.puts(`"state":"`+state+`"`) == http.StatusCreated })
			require.NoError(t, l.first.Ack(false))
			nextJobIs(l.World, l.jobs, next)
		})
	}
}

func TestRequeuedJobKeepsItsPlace(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 10)
	showsJob(l.Sidecar, "waiting")
	require.NoError(t, l.first.Nack(false, true))
	require.NoError(t, nextJobIs(l.World, l.jobs, 0).Ack(false))
	nextJobIs(l.World, l.jobs, 1)
}

func TestMessageJustBehindItsAcknowledgement(t *testing.T) {
	t.Parallel()
	for name, overtaken := range map[string]bool{"arrives": false, "is counted as lost behind another sidecar": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLinkedOf(t, "guarded", 1)
			w, results := l.World, l.Worker().Channel
			require.NoError(t, l.ch.Cancel(l.first.ConsumerTag, false))

			// The store releases the lease, and the sidecar reads the message before it hears of that.
			l.Arm("leases.after-release")
			require.NoError(t, l.first.Ack(false))
			l.Hit("leases.after-release")
			w.Released("x")
			if overtaken {
				w.Holding("plain", "x")
			}

			asked := l.store.Seen("acknowledged just before")
			confirm, err := results.PublishWithDeferredConfirm("", w.Queue, false, false, amqp091.Publishing{
				Headers: amqp091.Table{"target": "x"}, Body: []byte("acknowledged just before"),
			})
			require.NoError(t, err)
			harness.Next(t, "the sidecar asks the store", asked)
			l.Let("leases.after-release")

			assert.Equal(t, !overtaken, confirm.Wait(), "the message is confirmed")
			assert.Equal(t, overtaken, len(w.Received()) == 0, "the message is missing")
			assert.Equal(t, overtaken, l.Metric(`fencerider_alerts_total{kind="lost_result"}`) == 1, "the loss is counted")
		})
	}
}

func TestJobStaysWhenItsDocumentHasAHigherToken(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 1)
	w := l.World
	require.Equal(t, http.StatusCreated, l.puts(`"state":"new"`))
	doc := w.Direct(http.MethodGet, "/x", "", http.StatusOK).Body
	ahead := strings.Replace(doc, `"fencing_token":`, `"fencing_token":9`, 1)
	rev := w.Direct(http.MethodPut, "/x", ahead, http.StatusCreated).JSON()["rev"].(string)
	answer, err := l.Put("x", `{"target":"x","_rev":"`+rev+`"}`)
	require.NoError(t, err)
	assert.Contains(t, answer.Body, "--from-documents "+w.DB)
	require.NoError(t, l.first.Ack(false))
	nextJobIs(w, l.jobs, 0)
}

func TestLostResultIsShown(t *testing.T) {
	t.Parallel()
	l := newLinked(t, 1)
	answer, err := l.Put("x", `{"names":"no target"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, answer.Code)
	require.NoError(t, l.first.Ack(false))
	nextJobIs(l.World, l.jobs, 1)
	showsJob(l.Sidecar, "lost results")
	assert.InDelta(t, 1, l.Metric(`fencerider_alerts_total{kind="lost_result"}`), 0)
	leasetest.Eventually(t, "the log names the loss", func() bool { return strings.Contains(l.Logs(), "a result is lost") })
}
