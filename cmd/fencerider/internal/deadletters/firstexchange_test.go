package deadletters

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestResentJobNamesItsFirstExchangeWhileARetryWouldReachTheQueue(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.failsFirst(r.key, amqp091.Table{wire.HeaderFirstExchange: "copied from another job"})

	for _, kind := range []string{"selection", "unfiltered"} {
		job := r.failsAgain(kind)
		assert.Equal(t, resendExchange(r.Queues), job.Exchange)
		assert.Equal(t, amqp091.Table{wire.HeaderFirstExchange: r.exchange}, job.Headers)
	}

	require.NoError(t, r.channel.QueueUnbind(r.Queue, "*.paid", r.exchange, nil))
	r.liveFixture = r.operator()
	assert.Empty(t, r.failsAgain("unfiltered").Headers, "the first exchange no longer routes to the queue")
}

func TestRepublishedJobIsResentLikeItsOriginal(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	republish := wire.RepublishExchangePrefix + r.Queue
	require.NoError(t, r.channel.ExchangeDeclare(republish, "fanout", false, true, false, false, nil))
	require.NoError(t, r.channel.QueueBind(r.Queue, "", republish, false, nil))
	require.NoError(t, r.channel.QueueBind(r.Queue, r.key, "amq.direct", false, nil))
	r.bindToDeadExchange(r.deadQueue(), r.Queue)

	for _, c := range []struct {
		first, key, want string
		headers          amqp091.Table
	}{
		{"", r.Queue, "", nil},
		{"amq.direct", r.key, "amq.direct", nil},
		{r.exchange, r.key, resendExchange(r.Queues), amqp091.Table{wire.HeaderFirstExchange: r.exchange}},
	} {
		copied := amqp091.Publishing{Headers: amqp091.Table{wire.HeaderFirstExchange: c.first, wire.HeaderCopies: "10"}}
		require.NoError(t, r.channel.Publish(republish, c.key, false, false, copied))
		require.NoError(t, r.get(r.Queue).Reject(false))
		r.awaitLength(r.deadQueue(), 1)

		require.NoError(t, r.resendAll(t.Context()))

		job := r.get(r.Queue)
		require.NoError(t, job.Ack(false))
		assert.Equal(t, []string{c.want, c.key}, []string{job.Exchange, job.RoutingKey})
		assert.Len(t, job.Headers, len(c.headers))
		assert.Equal(t, c.headers[wire.HeaderFirstExchange], job.Headers[wire.HeaderFirstExchange])
	}
	r.assertIDs(r.other)
}

// The worker's retry would take another route than the job did, or none.
func TestFirstExchangeIsNotNamedForAJobThatItDidNotRouteByOneKey(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.failsFirst("first", amqp091.Table{"CC": []any{r.key}})

	require.NoError(t, r.resendAll(t.Context()))

	job := r.get(r.Queue)
	assert.NotContains(t, job.Headers, wire.HeaderFirstExchange)
	r.retries(job)
}

func TestDigestOfAResentOrRepublishedJobIsTheOneThatTheSidecarComputed(t *testing.T) {
	for through, shown := range map[string]string{
		wire.ResendExchangePrefix + "00ff":    "orders",
		wire.RepublishExchangePrefix + "jobs": "orders",
		"events":                              "events",
	} {
		d := died("jobs", "rejected", noon)
		d.exchange = through
		m := testMessage{deaths: []death{d}, headers: []string{wire.HeaderFirstExchange, "orders"}}.message(t)

		want := dispatch.NewDigest(policy.Delivery{Queue: "jobs", Exchange: shown, RoutingKey: "jobs"}, m.properties)
		assert.Equal(t, want.String(), m.describe(noon).Digest, through)
	}
}
