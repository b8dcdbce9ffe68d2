package e2e

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

const discardedMessagesMetric = "fencerider_withheld_messages_total"

// staleTask is a worker whose first run of a Celery task has lost its lease. No rule fences the worker's messages.
type staleTask struct {
	*harness.Sidecar
	ch   *amqp091.Channel
	jobs <-chan amqp091.Delivery
	lost amqp091.Delivery
}

func newStaleTask(t *testing.T) *staleTask {
	t.Helper()
	return newStaleTaskWith(t, "[]")
}

func newStaleTaskWith(t *testing.T, body string) *staleTask {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs("retry_and_reply: with_job")
	policy, err := os.ReadFile(w.Policy)
	require.NoError(t, err)
	unfenced := strings.NewReplacer("rabbit:", "rabbit:\n  unmatched: pass", "routing_key: ", "routing_key: not-")
	harness.MustWrite(t, w.Policy, unfenced.Replace(string(policy)))
	x := &staleTask{Sidecar: w.Start("plain", "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_TTL_DEFAULT=2m")}
	x.WaitReady()
	task := amqp091.Publishing{Headers: amqp091.Table{"task": "fetch", "id": "p", "target": "x"}, Body: []byte(body)}
	task.ReplyTo = "amq.direct/" + w.Queue
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, task))
	x.ch, x.jobs = harness.StartConsumer(x.Sidecar, w.Queue+"-jobs", 1)
	x.lost = harness.AwaitJob(w, x.jobs)
	w.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateRevoked)
	return x
}

func (x *staleTask) publish(m amqp091.Publishing) {
	require.NoError(x.World.T, x.ch.Publish("", x.World.Queue, false, false, m))
}

func (x *staleTask) publishChild(name string) {
	x.publish(amqp091.Publishing{Headers: amqp091.Table{"task": name, "id": name, "parent_id": "p"}, Body: []byte(name)})
}

func (x *staleTask) requireWriteRefused() {
	answer, err := x.Put("x", `{"target":"x"}`)
	require.NoError(x.World.T, err)
	require.Equal(x.World.T, http.StatusForbidden, answer.Code)
}

func TestChildOfAnAttemptWithARefusedWriteIsDiscarded(t *testing.T) {
	t.Parallel()
	x := newStaleTask(t)

	x.requireWriteRefused()
	x.publishChild("error callback")
	require.NoError(t, x.lost.Ack(false))

	second := harness.AwaitJob(x.World, x.jobs)
	x.publishChild("link")
	require.NoError(t, second.Ack(false))

	harness.RequireOnlyResult(x.World, "link")
	assert.InDelta(t, 1, x.Metric(discardedMessagesMetric), 0)
	assert.Regexp(t, `discarded the child task.*"target_id":"x".*refused a write from this attempt`, x.Logs())
}

func TestChildOfAStaleAttemptArrivesIfTheRetryHasNothingToDo(t *testing.T) {
	t.Parallel()
	for when, awaitLoss := range map[string]func(*staleTask){
		"the sidecar knows of the loss": func(x *staleTask) { harness.WaitForJobStatus(x.Sidecar, "may still be running") },
		"the gate finds the loss":       func(*staleTask) {},
	} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			x := newStaleTask(t)

			awaitLoss(x)
			x.publishChild("link")
			require.NoError(t, x.lost.Ack(false))
			require.NoError(t, harness.AwaitJob(x.World, x.jobs).Ack(false))

			harness.RequireOnlyResult(x.World, "link")
			assert.Zero(t, x.Metric(discardedMessagesMetric))
		})
	}
}

func TestJobForwardedWithItsPropertiesByAStaleAttemptArrives(t *testing.T) {
	t.Parallel()
	x := newStaleTask(t)

	x.publish(amqp091.Publishing{Headers: x.lost.Headers, Body: x.lost.Body})

	harness.RequireOnlyResult(x.World, string(x.lost.Body))
}

func TestOtherTaskWithTheBodyOfAStaleTaskArrives(t *testing.T) {
	t.Parallel()
	x := newStaleTask(t)

	x.requireWriteRefused()
	x.publish(amqp091.Publishing{Headers: amqp091.Table{"task": "bill", "id": "q", "target": "x"}, Body: x.lost.Body})

	harness.RequireOnlyResult(x.World, string(x.lost.Body))
}

func TestChainContinuesWithTheLinkOfTheCurrentAttempt(t *testing.T) {
	t.Parallel()
	x := newStaleTaskWith(t, `[[],{},{"chain":[{"options":{"task_id":"next"}}],"chord":null}]`)
	next := amqp091.Table{"task": "parse", "id": "next", "parent_id": "p"}

	x.requireWriteRefused()
	x.publish(amqp091.Publishing{Headers: next, Body: []byte("result of the stale attempt")})
	require.NoError(t, x.lost.Ack(false))

	second := harness.AwaitJob(x.World, x.jobs)
	x.publish(amqp091.Publishing{Headers: next, Body: []byte("result of the valid run")})
	require.NoError(t, second.Ack(false))

	harness.RequireOnlyResult(x.World, "result of the valid run")
	assert.InDelta(t, 1, x.Metric(discardedMessagesMetric), 0)
}

func TestStaleAttemptDiscardsNoReplyOfAJobWithoutALease(t *testing.T) {
	t.Parallel()
	for name, suffix := range map[string]string{"without a key": "-jobs", "of a queue without a rule": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newStaleTask(t)
			w := x.World
			require.NoError(t, x.ch.Cancel(x.lost.ConsumerTag, false))
			require.NoError(t, w.Channel.QueueBind(w.Queue, w.Queue, "amq.direct", false, nil))
			reply := func(text string) {
				confirm, err := x.Worker().Channel.PublishWithDeferredConfirm("amq.direct", w.Queue, false, false, amqp091.Publishing{Body: []byte(text)})
				require.NoError(t, err)
				require.True(t, confirm.Wait())
			}

			reply("stale reply")
			require.Empty(t, w.DrainQueue())

			require.NoError(t, w.Channel.Publish("", w.Queue+suffix, false, false, amqp091.Publishing{ReplyTo: x.lost.ReplyTo}))
			ch, jobs := harness.StartConsumer(x.Sidecar, w.Queue+suffix, 2)
			require.NoError(t, ch.Cancel(harness.AwaitJob(w, jobs).ConsumerTag, false))
			reply("reply")

			harness.RequireOnlyResult(w, "reply")
		})
	}
}
