package e2e

import (
	"regexp"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestUnfencedDropIfLostMessageOfStaleAttemptIsDiscarded(t *testing.T) {
	t.Parallel()
	for mode, send := range map[string]func(*testing.T, *amqp091.Channel, string, amqp091.Publishing){
		"without confirms": func(t *testing.T, ch *amqp091.Channel, queue string, m amqp091.Publishing) {
			require.NoError(t, ch.Publish("", queue, false, false, m))
		},
		"with confirms": func(t *testing.T, ch *amqp091.Channel, queue string, m amqp091.Publishing) {
			require.NoError(t, ch.Confirm(false))
			confirm, err := ch.PublishWithDeferredConfirm("", queue, false, false, m)
			require.NoError(t, err)
			require.True(t, confirm.Wait())
		},
		"in a transaction": func(t *testing.T, ch *amqp091.Channel, queue string, m amqp091.Publishing) {
			require.NoError(t, ch.Tx())
			require.NoError(t, ch.Publish("", queue, false, false, m))
			require.NoError(t, ch.TxCommit())
		},
	} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			x := newStaleTask(t)
			w, ch := x.World, plainChannel(x.Sidecar)
			harness.WaitForJobStatus(x.Sidecar, "may still be running")
			require.NoError(t, x.lost.Ack(false))
			second := harness.AwaitJob(w, x.jobs)

			send(t, ch, w.Queue, harness.MessageWithLease(x.lost, "stale", true))
			send(t, ch, w.Queue, harness.MessageWithLease(x.lost, "only named", false))
			send(t, ch, w.Queue, harness.MessageWithLease(second, "healthy", true))

			leasetest.Eventually(t, "two messages arrive", func() bool { return w.QueueDepth(w.Queue) >= 2 })
			arrived := w.DrainQueue()
			require.Len(t, arrived, 2)
			assert.Equal(t, []string{"only named", "healthy"}, []string{string(arrived[0].Body), string(arrived[1].Body)})
			assert.NotContains(t, arrived[1].Headers, "x-fencerider-drop-if-lost")
			assert.InDelta(t, 1, x.Metric(discardedMessagesMetric), 0)
			assert.InDelta(t, 2, x.Metric(`fencerider_unfenced_writes_total{adapter="rabbit"}`), 0)
			x.waitForLog(t, `discarded a message because its job lost its lease.*"target_id":"x"`)
			x.waitForLog(t, `target_lease_commit_rejected.*"adapter":"rabbit"`)
		})
	}
}

// waitForLog waits for a line of the log.
func (x *staleTask) waitForLog(t *testing.T, pattern string) {
	t.Helper()
	leasetest.Eventually(t, "the log has "+pattern, func() bool { return regexp.MustCompile(pattern).MatchString(x.Logs()) })
}

func TestMessageIsDiscardedIfLeaseIsLostBeforeCommit(t *testing.T) {
	t.Parallel()
	x := newStaleTask(t)
	w, ch := x.World, plainChannel(x.Sidecar)
	harness.WaitForJobStatus(x.Sidecar, "may still be running")
	require.NoError(t, x.lost.Ack(false))
	second := harness.AwaitJob(w, x.jobs)
	require.NoError(t, ch.Tx())
	require.NoError(t, ch.Publish("", w.Queue, false, false, harness.MessageWithLease(second, "stale", true)))
	require.NoError(t, ch.Publish("", w.Queue, false, false, harness.MessageWithLease(second, "only named", false)))
	require.NoError(t, ch.Qos(1, 0, false), "the sidecar has both messages")

	require.NoError(t, x.ch.Close())
	require.NoError(t, ch.TxCommit())

	harness.RequireOnlyResult(w, "only named")
	assert.InDelta(t, 1, x.Metric(`fencerider_unfenced_writes_total{adapter="rabbit"}`), 0)
}
