package deadletters

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/rabbit/wire"
)

// routingFixture is a job queue that shares a topic exchange with another queue. Its dead-letter exchange
// routes by key, so RabbitMQ deletes a rejected job that has lost its key.
type routingFixture struct {
	*liveFixture
	exchange, key, other string
}

func newRoutingFixture(t *testing.T, queueType string) routingFixture {
	t.Helper()
	l := newLiveFixture(t, nil, amqp091.Table{})
	r := routingFixture{liveFixture: l, exchange: l.Queue + "-in", key: l.Queue + ".paid", other: l.Queue + "-other"}
	deadExchange := l.Queue + "-out"
	r.declare(r.Queue, amqp091.Table{"x-queue-type": queueType, "x-dead-letter-exchange": deadExchange})
	r.declare(r.other, nil)
	for exchange, queues := range map[string][]string{r.exchange: {r.Queue, r.other}, deadExchange: {r.deadQueue()}} {
		require.NoError(t, r.channel.ExchangeDeclare(exchange, "topic", false, true, false, false, nil))
		for _, queue := range queues {
			require.NoError(t, r.channel.QueueBind(queue, "*.paid", exchange, false, nil))
		}
	}
	return r
}

// withDocumentedPermissions makes the commands use a user who may not declare an exchange.
func (r routingFixture) withDocumentedPermissions() {
	r.logInWith("^"+r.Queue+"([.]dead([.]lock)?)?(?!.)", "amq.default", r.deadQueue())
}

// failsFirst publishes a job, and rejects it.
func (r routingFixture) failsFirst(key string, headers amqp091.Table) {
	r.t.Helper()
	require.NoError(r.t, r.channel.Publish(r.exchange, key, false, false, amqp091.Publishing{MessageId: "job", Headers: headers}))
	require.NoError(r.t, r.get(r.other).Ack(false))
	require.NoError(r.t, r.get(r.Queue).Reject(false))
	r.awaitLength(r.deadQueue(), 1)
}

// failsAgain resends the job, and rejects it. It must be dead-lettered again.
func (r routingFixture) failsAgain(kind string) amqp091.Delivery {
	r.t.Helper()
	require.NoError(r.t, eachResend[kind](r.liveFixture))
	job := r.get(r.Queue)
	require.NoError(r.t, job.Reject(false))
	r.awaitLength(r.deadQueue(), 1)
	return job
}

func TestResentJobKeepsItsRoutingKeysAndReachesOnlyItsQueue(t *testing.T) {
	t.Parallel()
	for _, queueType := range []string{"classic", "quorum"} {
		for _, mayDeclare := range []bool{true, false} {
			r := newRoutingFixture(t, queueType)
			if !mayDeclare {
				r.withDocumentedPermissions()
			}
			for name, c := range map[string]struct {
				key     string
				headers amqp091.Table
				wantKey string
			}{
				"a plain job":          {r.key, nil, r.key},
				"routed by CC":         {"first", amqp091.Table{"CC": []any{r.key}}, "first"},
				"an empty key with CC": {"", amqp091.Table{"CC": []any{r.key}}, ""},
				"BCC names a queue":    {r.key, amqp091.Table{"BCC": []any{r.other}}, r.key},
				// Celery would publish the task's retry to a queue that is named like the key.
				"a Celery task": {r.key, amqp091.Table{"task": "ship", "id": "1"}, r.Queue},
			} {
				if !mayDeclare {
					c.wantKey = r.Queue // only the dead-letter exchange sees the original keys
				}
				r.failsFirst(c.key, c.headers)

				for _, kind := range []string{"selection", "unfiltered", "selection"} {
					job := r.failsAgain(kind)
					require.Equal(t, c.wantKey, job.RoutingKey, name)
					assert.NotContains(t, job.Headers, "CC", name)
					assert.Equal(t, c.wantKey != r.Queue, job.Exchange != "", name)
				}

				r.assertIDs(r.other)
				r.assertIDs(r.deadQueue(), "job")
			}
		}
	}
}

func TestQueueNamedLikeTheRoutingKeyGetsNoCopy(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.declare(r.key, nil)
	r.failsFirst(r.key, nil)

	require.NoError(t, r.resendAll(t.Context()))
	job := r.get(r.Queue)
	require.Equal(t, r.key, job.RoutingKey)
	require.NoError(t, job.Reject(false))
	r.awaitLength(r.deadQueue(), 1)

	// Without the resend exchange, the job stays: its next failure would delete it.
	r.withDocumentedPermissions()
	for _, kind := range []string{"selection", "unfiltered", "unfiltered without facts"} {
		assert.ErrorContains(t, eachResend[kind](r.liveFixture), "RabbitMQ could drop them the next time they fail", kind)
		r.awaitLength(r.deadQueue(), 1)
	}
	r.assertIDs(r.key)
	r.assertIDs(r.Queue)

	// The resend exchange is deleted together with the queue.
	_, err := r.channel.QueueDelete(r.Queue, false, false, false)
	require.NoError(t, err)
	conn, err := amqp091.Dial(r.url.String())
	require.NoError(t, err)
	defer conn.Close()
	probe, err := conn.Channel()
	require.NoError(t, err)
	assert.ErrorContains(t, probe.ExchangeDeclarePassive(job.Exchange, "direct", false, true, false, false, nil), "NOT_FOUND")
}

// The operator may use the resend exchange, but a worker's retry through it could be refused.
func TestJobWhoseKeyIsTakenStaysIfTheWorkersPermissionsAreUnknown(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.declare(r.key, nil)
	r.failsFirst(r.key, nil)

	err := eachResend["unfiltered without facts"](r.liveFixture)

	require.ErrorContains(t, err, "RabbitMQ could drop them the next time they fail")
	r.awaitLength(r.deadQueue(), 1)
	r.assertIDs(r.key)
	r.assertIDs(r.Queue)
}

func TestJobGetsTheQueuesNameIfItsKeyIsTakenAndNoExchangeNeedsIt(t *testing.T) {
	t.Parallel()
	for name, bind := range map[string]func(routingFixture){
		"every key is bound":        func(r routingFixture) { r.bindToDeadExchange(r.deadQueue(), "#") },
		"the queue's name is bound": func(r routingFixture) { r.bindToDeadExchange(r.deadQueue(), r.Queue) },
		"the dead-letter queue has a TTL": func(r routingFixture) {
			r.rabbitmqctl("set_policy", "--apply-to", "queues", r.Queue, "^"+r.deadQueue(), `{"message-ttl": 3600000}`)
			r.bindToDeadExchange(r.deadQueue(), "#")
		},
		"another queue is bound too": func(r routingFixture) {
			r.bindToDeadExchange(r.deadQueue(), "#")
			r.bindToDeadExchange(r.other, "*.refunded")
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRoutingFixture(t, "classic")
			bind(r)
			r.declare(r.key, nil)
			r.withDocumentedPermissions()
			r.failsFirst(r.key, nil)

			job := r.failsAgain("unfiltered")

			assert.Equal(t, r.Queue, job.RoutingKey)
			assert.Contains(t, r.output.String(), "instead of their original routing key: 1")
			r.assertIDs(r.key)
		})
	}
}

func (r routingFixture) bindToDeadExchange(queue, key string) {
	r.t.Helper()
	require.NoError(r.t, r.channel.QueueBind(queue, key, r.Queue+"-out", false, nil))
}

func TestRouteIsTheOneOnWhichAJobReachedItsQueue(t *testing.T) {
	with := func(queue, reason string, keys ...string) death {
		d := died(queue, reason, noon)
		d.keys = keys
		return d
	}
	for name, c := range map[string]struct {
		deaths              []death
		exchange, key, want string
	}{
		"no x-death":               {nil, "dlx", "a", "jobs"},
		"rejected":                 {[]death{with("jobs", "rejected", "a")}, "", "jobs.dead", "a"},
		"parked after retries":     {[]death{with("wait", "expired", "wait"), with("jobs", "rejected", "a")}, "", "jobs.dead", "a"},
		"parked after a delay":     {[]death{with("wait", "expired", "5s")}, "", "jobs.dead", "jobs"},
		"a delay has kept the key": {[]death{with("wait", "expired", "a")}, "dlx", "a", "a"},
		"a renamed queue":          {[]death{with("former", "rejected", "former")}, "dlx", "former", "jobs"},
		"a forged key":             {[]death{with("jobs", "rejected", string(make([]byte, 256)))}, "", "jobs.dead", "jobs"},
	} {
		j := &job{properties: testMessage{deaths: c.deaths}.message(t).properties}
		j.Exchange, j.RoutingKey = c.exchange, c.key

		assert.Equal(t, []string{c.want}, routeOf(j, "jobs").keys, name)
	}
}

// retries does what a common worker does with a failed job: it publishes the job to the exchange
// and routing key of its delivery, and acknowledges it. The retry must reach only the job's queue.
func (r routingFixture) retries(job amqp091.Delivery) {
	r.t.Helper()
	retry := amqp091.Publishing{MessageId: "retry", Headers: job.Headers}
	require.NoError(r.t, r.channel.Publish(job.Exchange, job.RoutingKey, false, false, retry))
	require.NoError(r.t, job.Ack(false))
	r.awaitLength(r.Queue, 1)
	r.assertIDs(r.Queue, "retry")
	r.assertIDs(r.other)
	r.assertIDs(r.deadQueue())
}

// asTemporaryUser makes the commands log in as they do through rabbitmqctl.
func (r routingFixture) asTemporaryUser() {
	user, facts, err := r.control.CreateUser(r.t.Context(), "/", rabbitmq.QueuePair{Queue: r.Queue})
	require.NoError(r.t, err)
	r.t.Cleanup(func() { assert.NoError(r.t, user.Delete(r.t.Context())) })
	r.broker.Facts = facts
	r.broker.Login.Broker.URI.Username, r.broker.Login.Broker.URI.Password = user.Name, user.Password
}

func TestWorkerCanRetryAResentJobOnTheRouteOfItsDelivery(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	// Only the job queue receives *.sent, also through the exchange front.
	front, sent := r.Queue+"-(é", r.Queue+".sent"
	require.NoError(t, r.channel.ExchangeDeclare(front, "fanout", false, true, false, false, nil))
	require.NoError(t, r.channel.ExchangeBind(r.exchange, "", front, false, nil))
	require.NoError(t, r.channel.QueueBind(r.Queue, "*.sent", r.exchange, false, nil))
	require.NoError(t, r.channel.QueueBind(r.deadQueue(), "*.sent", r.Queue+"-out", false, nil))
	resend := func(kind, exchange, key string, headers amqp091.Table) amqp091.Delivery {
		require.NoError(t, r.channel.Publish(exchange, key, false, false, amqp091.Publishing{Headers: headers}))
		require.NoError(t, r.get(r.Queue).Reject(false))
		r.awaitLength(r.deadQueue(), 1)
		require.NoError(t, eachResend[kind](r.liveFixture))
		job := r.get(r.Queue)
		r.retries(job)
		assert.Equal(t, key, job.RoutingKey)
		return job
	}
	r.asTemporaryUser()

	for _, kind := range []string{"selection", "unfiltered"} {
		assert.Equal(t, r.exchange, resend(kind, r.exchange, sent, nil).Exchange)
		assert.Equal(t, front, resend(kind, front, sent, nil).Exchange)
		assert.Equal(t, r.exchange, resend(kind, r.exchange, "first", amqp091.Table{"CC": []any{sent}}).Exchange)

		// The original exchange would deliver a copy of this job to the other queue.
		r.failsFirst(r.key, nil)
		require.NoError(t, eachResend[kind](r.liveFixture))
		r.retries(r.get(r.Queue))
	}

	// This user may not write to the original exchange.
	r.logInWith(".*", "^(fencerider.*|"+r.Queue+"(?!.))", ".*")
	own := resend("unfiltered", r.exchange, sent, nil).Exchange
	assert.Contains(t, own, wire.ResendExchangePrefix)
	require.NoError(t, r.channel.ExchangeDeclare(own, "direct", true, true, false, false, nil), "the exchange must be durable")

	// A job whose binding was removed after the facts were read stays dead-lettered.
	r.liveFixture = r.operator()
	_, err := r.broker.Facts.Queue(t.Context(), r.Queue)
	require.NoError(t, err)
	require.NoError(t, r.channel.Publish(r.exchange, sent, false, false, amqp091.Publishing{}))
	require.NoError(t, r.get(r.Queue).Reject(false))
	r.awaitLength(r.deadQueue(), 1)
	require.NoError(t, r.channel.QueueUnbind(r.Queue, "*.sent", r.exchange, nil))
	require.ErrorIs(t, r.resendAll(t.Context()), errUnrouted)
	r.awaitLength(r.deadQueue(), 1)
}

func TestWorkerCanRetryAJobThatWasResentThroughTheDefaultExchange(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.withDocumentedPermissions()
	r.failsFirst(r.key, nil)

	require.NoError(t, r.resendAll(t.Context()))

	r.retries(r.get(r.Queue))
	assert.Contains(t, r.output.String(), keyAdvice)
}

func TestWorkerWithoutPermissionForTheResendExchangeCanRetry(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"selection", "unfiltered", "unfiltered without facts"} {
		r := newRoutingFixture(t, "classic")
		worker := r.operator()
		worker.logInWith("", "amq.default", r.Queue)
		login := *r.url
		login.User = url.UserPassword(r.Queue, "word")
		conn, err := amqp091.Dial(login.String())
		require.NoError(t, err)
		defer conn.Close()
		channel, err := conn.Channel()
		require.NoError(t, err)
		r.failsFirst(r.key, nil)

		require.NoError(t, eachResend[kind](r.liveFixture), kind)

		job := r.get(r.Queue)
		require.NoError(t, job.Ack(false))
		require.NoError(t, channel.Confirm(false))
		retry, err := channel.PublishWithDeferredConfirm(job.Exchange, job.RoutingKey, false, false, amqp091.Publishing{MessageId: "retry"})
		require.NoError(t, err)
		require.True(t, retry.Wait(), "%s: RabbitMQ refused the retry through the exchange %q", kind, job.Exchange)
		r.awaitLength(r.Queue, 1)
		r.assertIDs(r.Queue, "retry")
	}
}

func TestNextEventOfAResentJobDoesNotComeBackAsAJob(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.failsFirst(r.key, nil)
	require.NoError(t, r.resendAll(t.Context()))
	job := r.get(r.Queue)
	require.Equal(t, r.key, job.RoutingKey)

	require.NoError(t, r.channel.Publish(job.Exchange, r.Queue+".shipped", false, false, amqp091.Publishing{MessageId: "event"}))

	r.retries(job)
}

func TestResendBindsALimitedNumberOfRoutingKeys(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	const jobs = maxBoundKeys + 2
	for i := range jobs {
		require.NoError(t, r.channel.Publish(r.exchange, fmt.Sprintf("%s-%d.paid", r.Queue, i), false, false, amqp091.Publishing{}))
	}
	r.awaitLength(r.Queue, jobs)
	for range jobs {
		job, _, err := r.channel.Get(r.Queue, false)
		require.NoError(t, err)
		require.NoError(t, job.Reject(false))
	}
	r.awaitLength(r.deadQueue(), jobs)

	require.NoError(t, r.resendAll(t.Context()))

	r.awaitLength(r.Queue, jobs)
	assert.Contains(t, r.output.String(), "instead of their original routing key: 2")
}

// Watermill's consumers, for example, fail on any other header.
func TestResendAddsOnlyHeadersThatAreStrings(t *testing.T) {
	t.Parallel()
	r := newRoutingFixture(t, "classic")
	r.failsFirst(r.Queue+" &=%+é.paid", nil)

	for range 2 {
		job := r.failsAgain("unfiltered without facts")

		require.Contains(t, job.Headers, keysHeader)
		for name, value := range job.Headers {
			assert.IsType(t, "", value, name)
		}
	}
}

func TestRoutingKeysThatAResendStoredAsAnArrayAreRead(t *testing.T) {
	keys := []string{"jobs", "order.paid"}
	stored := testMessage{deaths: rejected("jobs", noon), fields: wire.AppendTextsField(nil, keysHeader, keys)}
	j := &job{properties: stored.message(t).properties}
	j.Exchange, j.RoutingKey = "dlx", "jobs"

	assert.Equal(t, keys, routeOf(j, "jobs").keys)
}
