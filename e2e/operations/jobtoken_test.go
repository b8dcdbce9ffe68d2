package operations

import (
	"strconv"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

func TestDeliveryHasOnlyTheTokenOfItsOwnAttempt(t *testing.T) {
	t.Parallel()
	const header = "x-fencerider-job-token"
	w := harness.NewWorld(t)
	w.WithJobs()
	w.QueueJobs("x")
	s := w.Start("plain")
	s.WaitReady()
	ch, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	var latest uint64
	nextRun := func() amqp091.Delivery {
		d := harness.AwaitJob(w, jobs)
		held, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "x"), Deadline: time.Now().Add(time.Minute)})
		require.NoError(t, err)
		require.Equal(t, strconv.FormatUint(held.Lease.Token, 10), d.Headers[header])
		require.Greater(t, held.Lease.Token, latest)
		latest = held.Lease.Token
		return d
	}

	require.NoError(t, nextRun().Reject(true))
	second := nextRun()

	copied := amqp091.Publishing{Headers: second.Headers}
	require.NoError(t, ch.Publish("", w.Queue, false, false, copied))
	require.NoError(t, second.Ack(false))
	w.WaitForRelease("x")
	stored := w.DrainQueue()
	require.Len(t, stored, 1)
	assert.NotContains(t, stored[0].Headers, header, "a copy that has passed the sidecar")

	// The other copies bypass the sidecar, so the broker stores the old token.
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, copied))
	require.NoError(t, nextRun().Ack(false))

	delete(copied.Headers, "target")
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, copied))
	assert.NotContains(t, harness.AwaitJob(w, jobs).Headers, header, "a job without a target")

	require.NoError(t, w.Channel.Publish("", w.Queue, false, false, copied))
	_, others := harness.StartConsumer(s, w.Queue, 1)
	assert.NotContains(t, harness.AwaitJob(w, others).Headers, header, "a queue without leases")
}
