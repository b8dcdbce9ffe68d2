package e2e

// Each test here shows an exception that docs/known-limits.md names, and that e2e/model finds. If one fails because the
// sidecar has become better, remove the exception in all three places.

import (
	"net/http"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// generousTimeouts leave a test time to act while a sidecar waits at a fail point.
var generousTimeouts = []string{"FENCERIDER_ARRIVAL_BOUND=8s", "FENCERIDER_TTL_DEFAULT=8s"}

// publishToFullQueue publishes the message "rejected", and calls accepted before RabbitMQ gets it. The queue is empty
// afterwards, and has room for one message.
func publishToFullQueue(t *testing.T, s *harness.Sidecar, accepted func()) {
	t.Helper()
	w, k := s.World, s.Worker()
	_, err := w.Channel.QueueDelete(w.Queue, false, false, false)
	require.NoError(t, err)
	_, err = w.Channel.QueueDeclare(w.Queue, true, false, false, false, amqp091.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	require.NoError(t, err)
	k.MustPublish("filling")
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })

	s.ArmFailpoint("rabbit.after-begin")
	confirm, err := k.Publish("rejected")
	require.NoError(t, err)
	s.WaitForFailpoint("rabbit.after-begin")
	accepted()
	s.ReleaseFailpoint("rabbit.after-begin")
	require.False(t, confirm.Wait(), "the worker gets a nack")
	require.Equal(t, "filling/1", harness.Bodies(w.DrainQueue()))
}

// nextMessages waits for a message in the world's queue, and returns the bodies and tokens of all.
func nextMessages(w *harness.World) string {
	w.T.Helper()
	leasetest.Eventually(w.T, "a message arrives", func() bool { return w.QueueDepth(w.Queue) > 0 })
	return harness.Bodies(w.DrainQueue())
}

func TestRejectedMessageArrivesIfItsSidecarCannotRecordTheNack(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Settings = generousTimeouts
	store, via := harness.Link(t, w.Valkey)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_VALKEY_URL="+via)

	publishToFullQueue(t, s, func() { store.SetDown(true) })
	s.SignalAndWait(syscall.SIGKILL)

	w.Start("guarded")
	assert.Equal(t, "rejected/1", nextMessages(w))
}

func TestRefusedWriteArrivesLateIfTheStoreLosesItsOutcome(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.Settings = generousTimeouts
	s := w.StartWithLease("guarded", "target")

	var backup string
	publishToFullQueue(t, s, func() { backup = own.Backup() })
	s.Stop()
	w.StartWithLease("guarded", "target").Worker().MustPublish("next")
	require.Equal(t, "next/2", nextMessages(w))

	own.Restore(backup)
	assert.Equal(t, "rejected/1", nextMessages(w))
}

func TestForgottenMessageOfAJobFollowsThatOfTheNextJob(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	broker, via := harness.Link(t, w.AMQP)
	first, second := w.Start("guarded", "FENCERIDER_AMQP_URL="+via), w.Start("guarded")
	first.WaitReady()
	second.WaitReady()
	startJob := func(s *harness.Sidecar) *harness.Worker {
		w.QueueJobs("x")
		_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
		harness.AwaitJob(w, jobs)
		return s.Worker()
	}
	publish := func(k *harness.Worker, body string) *amqp091.DeferredConfirmation {
		result := amqp091.Publishing{Body: []byte(body), Headers: amqp091.Table{"target": "x"}}
		confirm, err := k.Channel.PublishWithDeferredConfirm("", w.Queue, false, false, result)
		require.NoError(t, err)
		return confirm
	}
	backup := own.Backup()

	k := startJob(first)
	require.True(t, publish(k, "in-time").Wait())
	resume := broker.HoldRequests()
	defer resume()
	first.ArmFailpoint("rabbit.before-send")
	old := publish(k, "old")
	first.WaitForFailpoint("rabbit.before-send")
	first.ReleaseFailpoint("rabbit.before-send")

	own.Restore(backup)
	require.True(t, publish(startJob(second), "new").Wait())
	resume()

	require.True(t, old.Wait(), "the first sidecar has kept its connection")
	assert.Regexp(t, `^in-time/1 new/\d+ old/1$`, nextMessages(w))
}

// withForgottenWrite returns a sidecar that waits before it sends the document "old". The store has forgotten that write
// and its lease.
func withForgottenWrite(t *testing.T, bound string) (*harness.Sidecar, <-chan harness.Response) {
	t.Helper()
	own := harness.NewStore(t)
	w := own.World()
	w.Settings = []string{"FENCERIDER_ARRIVAL_BOUND=" + bound, "FENCERIDER_WRITE_TIMEOUT=2m", "FENCERIDER_TTL_DEFAULT=1m"}
	backup, s := own.Backup(), w.Start("guarded")
	s.WaitReady()
	s.MustAcquire(`{"target_id":"target"}`)
	s.ArmFailpoint("couch.after-begin")
	answer := putInBackground(s, "old")
	s.WaitForFailpoint("couch.after-begin")
	own.Restore(backup)
	return s, answer
}

func TestForgottenWriteArrivesAfterTheNextHolderHasRead(t *testing.T) {
	t.Parallel()
	s, answer := withForgottenWrite(t, "60s")

	next := s.World.Start("guarded")
	next.WaitReady()
	next.MustAcquire(`{"target_id":"target"}`)
	s.World.Direct(http.MethodGet, "/old", "", http.StatusNotFound)

	s.ReleaseFailpoint("couch.after-begin")
	harness.Receive(t, "the worker's answer", answer)
	s.World.Direct(http.MethodGet, "/old", "", http.StatusOK)
}

func TestForgottenWriteIsLostWithItsSidecar(t *testing.T) {
	t.Parallel()
	s, answer := withForgottenWrite(t, "2s")

	s.SignalAndWait(syscall.SIGKILL)
	harness.WaitUntilWritable(s.World.StartWithLease("guarded", "target"), "next")

	assert.Zero(t, harness.Receive(t, "the end of the request", answer).Code)
	s.World.Direct(http.MethodGet, "/old", "", http.StatusNotFound)
}
