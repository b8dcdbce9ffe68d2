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

func TestWorkersOwnHandlingCountsInAnOutageOfCouchDB(t *testing.T) {
	t.Parallel()
	for name, handle := range map[string]func(*harness.FaultFixture) error{
		"a retry without confirms": func(l *harness.FaultFixture) error {
			l.PublishResult(l.Channel)
			return l.First.Ack(false)
		},
		"a note": func(l *harness.FaultFixture) error {
			l.CouchLink.SetDown(false)
			leasetest.Eventually(l.World.T, "the note is stored", func() bool { return l.PutFields(`"state":"failed"`) == http.StatusCreated })
			return l.First.Ack(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := harness.NewFaultFixture(t, 1)

			l.CouchLink.SetDown(true)
			require.Equal(t, http.StatusServiceUnavailable, l.PutFields(`"state":"done"`))
			require.NoError(t, handle(l))
			harness.ExpectNextJob(l.World, l.Jobs, 1)
		})
	}
}

func TestAcknowledgedJobWaitsUntilCouchDBIsBack(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1)
	l.CouchLink.SetDown(true)
	require.Equal(t, http.StatusServiceUnavailable, l.PutFields(`"state":"done"`))
	require.NoError(t, l.First.Ack(false))
	harness.WaitForJobStatus(l.Sidecar, "when CouchDB responds again")
	require.Empty(t, l.Jobs, "the job runs during the outage")
	l.CouchLink.SetDown(false)
	again := harness.ExpectNextJob(l.World, l.Jobs, 0)
	require.Equal(t, http.StatusCreated, l.PutFields(`"state":"done"`))
	require.NoError(t, again.Ack(false))
	harness.ExpectNextJob(l.World, l.Jobs, 1)
}

func TestShortStoreOutageOnlyPausesAJob(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1)
	results := l.Worker().Channel
	pause := func(begin func()) {
		l.StoreLink.SetDown(true)
		begin()
		harness.WaitForJobStatus(l.Sidecar, "is waiting for the lease store")
		l.StoreLink.SetDown(false)
	}

	var stored func() int
	pause(func() { stored = harness.Async(t, func() int { return l.PutFields(`"state":"done"`) }) })
	assert.Equal(t, http.StatusCreated, stored(), "the document")

	var confirm *amqp091.DeferredConfirmation
	pause(func() { confirm = l.PublishResult(results) })
	assert.True(t, confirm.Wait(), "the message is confirmed")

	l.StoreLink.SetDown(true)
	require.NoError(t, l.First.Ack(false))
	leasetest.Eventually(t, "the sidecar misses the store", func() bool { ready, _ := l.Readiness(); return !ready })
	l.StoreLink.SetDown(false)

	harness.ExpectNextJob(l.World, l.Jobs, 1)
	assert.Len(t, l.World.DrainQueue(), 1, "the results")
}

func TestSlowCouchDBOnlyDelaysAJob(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s")
	release := l.CouchLink.HoldReplies()
	defer release()
	stored := harness.Async(t, func() int { return l.PutFields(`"state":"done"`) })
	harness.WaitForJobStatus(l.Sidecar, "is waiting for CouchDB, which is slow")
	time.AfterFunc(14*time.Second, release) // CouchDB is slower than the write's time limit
	assert.Equal(t, http.StatusCreated, stored(), "the document")
	require.NoError(t, l.First.Ack(false))
	harness.ExpectNextJob(l.World, l.Jobs, 1)
}

func TestSlowBrokerOnlyDelaysAJob(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1)
	results := l.Worker().Channel
	require.True(t, l.PublishResult(results).Wait(), "the first message is confirmed")

	release := l.BrokerLink.HoldReplies()
	defer release()
	time.AfterFunc(16*time.Second, release) // the broker is slower than the arrival bound, and than three heartbeats
	second := l.PublishResult(results)
	newConnection := harness.Async(t, l.Worker)
	leasetest.Eventually(t, "the status shows the wait", func() bool {
		require.False(t, results.IsClosed(), "the worker has lost its channel")
		return harness.StatusHas(l.Sidecar, "is waiting for RabbitMQ")
	})

	require.True(t, second.Wait(), "the second message is confirmed")
	require.True(t, l.PublishResult(newConnection().Channel).Wait(), "the message on a new connection is confirmed")
	require.NoError(t, l.First.Ack(false))

	harness.ExpectNextJob(l.World, l.Jobs, 1)
	assert.Len(t, l.World.DrainQueue(), 3, "the results")
}

func TestOnlyRepeatingTheSameWriteClearsARefusal(t *testing.T) {
	t.Parallel()
	for state, next := range map[string]int{"done": 1, "failed": 0} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			l := harness.NewFaultFixture(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s")
			l.StoreLink.SetDown(true)
			require.Equal(t, http.StatusServiceUnavailable, l.PutFields(`"state":"done"`))
			l.StoreLink.SetDown(false)
			leasetest.Eventually(t, "the second write is stored", func() bool { return l.PutFields(`"state":"`+state+`"`) == http.StatusCreated })
			require.NoError(t, l.First.Ack(false))
			harness.ExpectNextJob(l.World, l.Jobs, next)
		})
	}
}

func TestRequeuedJobKeepsItsPosition(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 10)
	harness.WaitForJobStatus(l.Sidecar, "waiting")
	require.NoError(t, l.First.Nack(false, true))
	require.NoError(t, harness.ExpectNextJob(l.World, l.Jobs, 0).Ack(false))
	harness.ExpectNextJob(l.World, l.Jobs, 1)
}

func TestPublishRightAfterTheAck(t *testing.T) {
	t.Parallel()
	for name, overtaken := range map[string]bool{"arrives": false, "is counted as lost behind another sidecar": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := harness.NewFaultFixtureWithBuild(t, "guarded", 1)
			w, results := l.World, l.Worker().Channel
			require.NoError(t, l.Channel.Cancel(l.First.ConsumerTag, false))

			// The store releases the lease, and the sidecar reads the message before it hears of that.
			l.ArmFailpoint("leases.after-release")
			require.NoError(t, l.First.Ack(false))
			l.WaitForFailpoint("leases.after-release")
			w.WaitForRelease("x")
			if overtaken {
				w.StartWithLease("plain", "x")
			}

			asked := l.StoreLink.Seen("acknowledged just before")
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
	l := harness.NewFaultFixture(t, 1)
	w := l.World
	require.Equal(t, http.StatusCreated, l.PutFields(`"state":"new"`))
	doc := w.Direct(http.MethodGet, "/x", "", http.StatusOK).Body
	ahead := strings.Replace(doc, `"fencing_token":`, `"fencing_token":9`, 1)
	rev := w.Direct(http.MethodPut, "/x", ahead, http.StatusCreated).JSON()["rev"].(string)
	answer, err := l.Put("x", `{"target":"x","_rev":"`+rev+`"}`)
	require.NoError(t, err)
	assert.Contains(t, answer.Body, "--from-documents "+w.DB)
	require.NoError(t, l.First.Ack(false))
	harness.ExpectNextJob(w, l.Jobs, 0)
}

func TestDroppedResultIsShown(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1)
	answer, err := l.Put("x", `{"names":"no target"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, answer.Code)
	require.NoError(t, l.First.Ack(false))
	harness.ExpectNextJob(l.World, l.Jobs, 1)
	harness.WaitForJobStatus(l.Sidecar, "dropped results")
	assert.InDelta(t, 1, l.Metric(`fencerider_alerts_total{kind="lost_result"}`), 0)
	leasetest.Eventually(t, "the log names the loss", func() bool { return strings.Contains(l.Logs(), "a result is lost") })
}
