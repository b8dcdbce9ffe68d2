package deadletters

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/upstream"
)

func TestScanLeavesTheOtherMessagesInTheirOrder(t *testing.T) {
	t.Parallel()
	for name, ofDead := range map[string]amqp091.Table{
		"quorum":                 keptQuorum,
		"classic":                {},
		"single active consumer": {"x-single-active-consumer": true},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLiveFixture(t, amqp091.Table{}, ofDead)
			l.broker.windowBytes = 1
			l.fill(1200, 10)

			require.NoError(t, l.ApplyToIDs(t.Context(), Resend, []string{"70", "39"}))
			require.NoError(t, l.ApplyToIDs(t.Context(), Drop, []string{"0", "1199"}))

			assert.Contains(t, l.output.String(), "read 1000 of 1200 dead-lettered messages")
			l.assertIDs(l.Queue, "39", "70")
			l.assertIDs(l.deadQueue(), numbers(0, 1200, 1, 0, 39, 70, 1199)...)
		})
	}
}

// This test runs alone, because it measures the heap.
func TestScanOfALargeQueueKeepsFewBodiesInMemory(t *testing.T) {
	const count, size = 150, 500_000
	l := newLiveFixture(t, amqp091.Table{}, keptQuorum)
	l.fill(count, size)
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	before := heap()

	for verb, limit := range map[Verb]int{list: 0, Resend: maxBufferedBytes} {
		require.NoError(t, l.broker.scan(t.Context(), l.Queues, scanTask{verb: verb, choose: func(all []Message) ([]Message, error) {
			assert.Len(t, all, count)
			assert.Less(t, heap()-before, limit+8<<20, verb)
			assert.Equal(t, maxConsumers, l.state(l.deadQueue()).Consumers, "each consumer takes one window, and none is cancelled")
			return nil, nil
		}}))
	}
	require.NoError(t, l.ResendMatching(t.Context(), Filter{Kind: "odd"}))

	l.assertIDs(l.Queue, numbers(1, count, 2)...)
	l.assertIDs(l.deadQueue(), numbers(0, count, 2)...)
}

// A kill between two windows could change the order.
func TestScanOfASmallQueueOrOneOfUnknownSizeTakesOneConsumer(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, nil, keptQuorum)
	_, err := l.List(t.Context(), Filter{}) // these facts are older than the messages
	require.NoError(t, err)
	l.fill(shuffled, 10)

	for _, operator := range []*liveFixture{l, l.operator()} {
		require.NoError(t, operator.broker.scan(t.Context(), l.Queues, scanTask{verb: list, choose: func([]Message) ([]Message, error) {
			assert.Equal(t, 1, l.state(l.deadQueue()).Consumers)
			return nil, nil
		}}))
	}
}

func TestScanKeepsTheOrderWhenItsConnectionIsCut(t *testing.T) {
	t.Parallel()
	const count = 1200
	l := newLiveFixture(t, amqp091.Table{}, keptQuorum)
	l.broker.windowBytes = 1
	l.fill(count, 10)
	link, relayed := leasetest.NewLink(t, l.url.Host), *l.url
	relayed.Host = link.Addr()
	address, err := upstream.New(&relayed, nil, nil)
	require.NoError(t, err)
	l.broker.Login.Broker = address
	l.Record = func(Verb, []Message) { link.Cut() }

	err = l.ResendMatching(t.Context(), Filter{Kind: "even"})

	require.ErrorContains(t, err, "the connection to RabbitMQ was lost: ")
	l.assertIDs(l.Queue, numbers(0, 2*batchSize, 2)...)
	l.assertIDs(l.deadQueue(), append(numbers(1, 2*batchSize, 2), numbers(2*batchSize, count, 1)...)...)
}

func TestScanSurvivesSecondOperatorNewMessageAndCtrlC(t *testing.T) {
	t.Parallel()
	const count = 3 * batchSize
	l := newLiveFixture(t, amqp091.Table{}, keptQuorum)
	l.broker.windowBytes = 1
	l.fill(count, 10)
	ctx, interrupt := context.WithCancel(t.Context())
	l.Record = func(Verb, []Message) {
		// The first windows now have room, but the new message must stay last.
		require.NoError(t, l.channel.Publish("", l.deadQueue(), false, false, amqp091.Publishing{MessageId: "new"}))
		assert.ErrorIs(t, l.operator().ApplyToIDs(t.Context(), Drop, []string{"new"}), errLocked)
		interrupt()
	}

	require.ErrorIs(t, l.ResendMatching(ctx, Filter{Kind: "*"}), errInterrupted)

	l.assertIDs(l.Queue, numbers(0, batchSize, 1)...)
	l.assertIDs(l.deadQueue(), append(numbers(batchSize, count, 1), "new")...)
}

func TestScanDescribesRejectedJobsAndSelectsThemByEitherID(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, nil, keptQuorum)
	l.declare(l.Queue, amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": l.deadQueue()})
	task := amqp091.Table{"task": "tasks.ship", "id": "task-1"}
	for n, job := range []amqp091.Publishing{
		{Body: []byte("secret"), MessageId: "unused", UserId: "guest", Headers: task},
		{Body: []byte("secret 1"), MessageId: "twice", Type: "ship"},
		{Body: []byte("secret 2"), MessageId: "twice", Headers: amqp091.Table{"type": `App\Ship`}},
		{Body: []byte("secret")},
	} {
		require.NoError(t, l.channel.Publish("", l.Queue, false, false, job))
		require.NoError(t, l.get(l.Queue).Reject(false))
		l.awaitLength(l.deadQueue(), n+1)
	}

	listing, err := l.List(t.Context(), Filter{})
	require.NoError(t, err)
	var described []string
	for _, msg := range listing.Messages {
		described = append(described, fmt.Sprint(msg.Reason, " ", msg.Bytes, " ", msg.Kind, " ", msg.MessageID))
	}
	require.Equal(t, []string{"rejected 6 tasks.ship task-1", "rejected 8 ship twice", `rejected 8 App\Ship twice`, "rejected 6  "}, described)

	require.NoError(t, l.ApplyToIDs(t.Context(), Drop, []string{listing.Messages[2].Name, listing.Messages[3].Digest}))
	require.NoError(t, l.ApplyToIDs(t.Context(), Resend, []string{"task-1"}))

	again := l.get(l.Queue)
	assert.Equal(t, []any{task, "guest", "secret"}, []any{again.Headers, again.UserId, string(again.Body)})
	rest, err := l.List(t.Context(), Filter{})
	require.NoError(t, err)
	require.Len(t, rest.Messages, 1)
	assert.Equal(t, listing.Messages[1].Name, rest.Messages[0].Name)
}

func TestMessageWithUnreadableHeadersCanBeDropped(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, amqp091.Table{}, keptQuorum)
	deep := amqp091.Table{}
	for range 40 {
		deep = amqp091.Table{"in": deep}
	}
	l.add(amqp091.Publishing{Headers: deep}, amqp091.Publishing{MessageId: "other"})
	listing, err := l.List(t.Context(), Filter{})
	require.NoError(t, err)

	require.ErrorContains(t, l.ApplyToIDs(t.Context(), Resend, []string{listing.Messages[0].Name}), "cannot be parsed")
	require.NoError(t, l.ApplyToIDs(t.Context(), Drop, []string{listing.Messages[0].Name}))

	l.assertIDs(l.deadQueue(), "other")
}

func TestScanRefusesAQueueThatItCouldHarm(t *testing.T) {
	t.Parallel()
	for want, prepare := range map[string]func(*liveFixture){
		"its delivery limit is 0": func(l *liveFixture) {
			l.declare(l.deadQueue(), amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": 0})
		},
		"its delivery limit is not set": func(l *liveFixture) { l.declare(l.deadQueue(), amqp091.Table{"x-queue-type": "quorum"}) },
		"its delivery limit is 1": func(l *liveFixture) {
			l.declare(l.deadQueue(), keptQuorum)
			l.rabbitmqctl("set_operator_policy", "--apply-to", "queues", l.Queue, "^"+l.Queue, `{"delivery-limit": 1}`)
		},
	} {
		t.Run(want, func(t *testing.T) {
			l := newLiveFixture(t, nil, nil)
			prepare(l)
			l.fill(3, 10)

			_, err := l.List(t.Context(), Filter{})

			require.ErrorContains(t, err, want)
			l.assertIDs(l.deadQueue(), "0", "1", "2")
		})
	}
}

func TestScanRefusesAQueueWhoseMessagesAnotherClientHolds(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, nil, amqp091.Table{})
	l.fill(1, 10)
	l.get(l.deadQueue())

	_, err := l.List(t.Context(), Filter{})

	require.ErrorIs(t, err, errHeld)
}

func TestScanOfTooManyMessagesGivesAdviceThatWorks(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, nil, amqp091.Table{})
	l.add(make([]amqp091.Publishing, maxScanMessages+1)...)

	_, err := l.List(t.Context(), Filter{})
	require.ErrorContains(t, err, "has 10001 messages, but a scan can read at most 10000; to resend all of them")

	l.Queues = Queues{VHost: "/", Queue: "other", DeadQueue: l.deadQueue()}
	_, err = l.List(t.Context(), Filter{})
	require.ErrorContains(t, err, "at most 10000; move some of them")
}

// newLiveFixtureInOwnVHost declares only a dead-letter queue, in a new virtual host.
func newLiveFixtureInOwnVHost(t *testing.T) *liveFixture {
	t.Helper()
	l := newLiveFixture(t, nil, nil)
	l.VHost = l.Queue
	l.broker.Login.Broker.URI.Vhost = l.VHost
	l.rabbitmqctl("add_vhost", l.VHost)
	t.Cleanup(func() { l.rabbitmqctl("delete_vhost", l.VHost) })
	l.rabbitmqctl("set_permissions", "-p", l.VHost, l.url.User.Username(), ".*", ".*", ".*")
	conn, err := amqp091.DialConfig(l.url.String(), amqp091.Config{Vhost: l.VHost})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	l.channel, err = conn.Channel()
	require.NoError(t, err)
	l.declare(l.deadQueue(), nil)
	l.broker.Facts = l.control.Facts(l.VHost, rabbitmq.QueuePair{Queue: l.Queue})
	return l
}

func TestScanAsATemporaryUserWorksAtTheQueueLimit(t *testing.T) {
	t.Parallel()
	l := newLiveFixtureInOwnVHost(t)
	l.fill(3, 10)
	l.rabbitmqctl("set_vhost_limits", "-p", l.VHost, `{"max-queues": 1}`)

	_, err := l.List(t.Context(), Filter{})
	require.NoError(t, err)
	require.NoError(t, l.ApplyToIDs(t.Context(), Drop, []string{"1"}))
	l.assertIDs(l.deadQueue(), "0", "2")

	_, err = l.channel.Consume(l.deadQueue(), "", false, false, false, false, nil)
	require.NoError(t, err)
	_, err = l.List(t.Context(), Filter{})
	assert.ErrorIs(t, err, errConsumed)
}

func TestScanNamesTheLimitOfTheVirtualHostThatStopsIt(t *testing.T) {
	t.Parallel()
	l := newLiveFixtureInOwnVHost(t)
	l.broker.Login.IsTemporary = false

	for want, limits := range map[string]string{"max-queues": `{"max-queues": 1}`, "max-connections": `{"max-connections": 1}`} {
		l.rabbitmqctl("set_vhost_limits", "-p", l.VHost, limits)
		_, err := l.List(t.Context(), Filter{})
		assert.ErrorContains(t, err, want)
	}
}

func TestScanRefusesFactsFromAnotherBroker(t *testing.T) {
	t.Parallel()
	l := newLiveFixture(t, nil, keptQuorum)
	l.fill(1, 10)
	l.broker.Login.IsTemporary = false
	l.broker.ErrOtherBroker = assert.AnError
	require.NoError(t, l.ApplyToIDs(t.Context(), Drop, []string{"0"}))

	// Another virtual host stands in for another broker.
	vhost := strings.ToLower(l.Queue)
	l.rabbitmqctl("add_vhost", vhost)
	t.Cleanup(func() { l.rabbitmqctl("delete_vhost", vhost) })
	l.broker.Facts = l.control.Facts(vhost)

	_, err := l.List(t.Context(), Filter{})
	require.ErrorIs(t, err, assert.AnError)
}
