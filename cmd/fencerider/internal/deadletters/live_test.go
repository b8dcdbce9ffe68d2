package deadletters

import (
	"context"
	"crypto/rand"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// shuffled is a number of messages that RabbitMQ 3 shuffles, unless they are requeued with care.
const shuffled = 100

// liveFixture is a job queue and its dead-letter queue on the RabbitMQ of the tests. Commands run in this
// process, and read their facts through rabbitmqctl.
type liveFixture struct {
	Scan
	t       *testing.T
	channel *amqp091.Channel
	url     *url.URL
	control rabbitmq.Ctl
	broker  Broker
	output  *output
}

// output collects what a command prints, and can run a function when a text appears.
type output struct {
	strings.Builder
	awaited string
	then    func()
}

func (o *output) Write(line []byte) (int, error) {
	if then := o.then; then != nil && strings.Contains(string(line), o.awaited) {
		o.then = nil
		then()
	}
	return o.Builder.Write(line)
}

// keptQuorum has the arguments of a quorum queue that a scan accepts.
var keptQuorum = amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": 1_000_000}

// newLiveFixture declares both queues, each unless its arguments are nil.
func newLiveFixture(t *testing.T, ofJobs, ofDead amqp091.Table) *liveFixture {
	t.Helper()
	l := &liveFixture{t: t, url: leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL")}
	l.control = rabbitmq.Ctl{Line: "../../../../deploy/services.sh ctl " + leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR"), Environ: os.Environ()}
	l.Queues = Queues{VHost: "/", Queue: rand.Text()}
	conn, err := amqp091.Dial(l.url.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	l.channel, err = conn.Channel()
	require.NoError(t, err)
	for queue, arguments := range map[string]amqp091.Table{l.Queue: ofJobs, l.deadQueue(): ofDead} {
		if arguments != nil {
			l.declare(queue, arguments)
		}
	}
	return l.operator()
}

// operator returns another operator of the same queues, who has not read any facts yet.
func (l *liveFixture) operator() *liveFixture {
	other := *l
	other.output = &output{}
	address, err := upstream.New(l.url, nil, nil)
	require.NoError(l.t, err)
	other.Printer = Printer{Out: other.output, Progress: other.output}
	other.broker = Broker{
		Login:   Login{Broker: address, IsTemporary: true}, // which saves the call of rabbitmqctl that finds the lock
		Facts:   l.control.Facts("/", rabbitmq.QueuePair{Queue: l.Queue, Dead: l.DeadQueue}),
		Printer: other.Printer,
		Now:     time.Now,
	}
	other.broker.Facts.ExpectResend()
	other.Source = &other.broker
	other.Failures = func(context.Context) ([]journal.Row, error) { return nil, nil }
	other.Record = func(Verb, []Message) {}
	return &other
}

func (l *liveFixture) rabbitmqctl(args ...string) {
	l.t.Helper()
	words := append(strings.Fields(l.control.Line), args...)
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	require.NoError(l.t, err, "%s", out)
}

// logInWith makes the commands use a new user, which has the given permissions.
//
// The tests share a virtual host. A user who may write to amq.default must not be able to read other
// tests' queues, or those tests' resends avoid the resend exchange.
func (l *liveFixture) logInWith(configure, write, read string) {
	l.t.Helper()
	name := `<<"` + l.Queue + `">>`
	l.rabbitmqctl("eval", `ok = rabbit_auth_backend_internal:add_user(`+name+`, <<"word">>, <<"test">>), `+
		`ok = rabbit_auth_backend_internal:set_permissions(`+name+`, <<"/">>, <<"`+configure+`">>, <<"`+write+`">>, <<"`+read+`">>, <<"test">>).`)
	l.broker.Login.Broker.URI.Username, l.broker.Login.Broker.URI.Password = l.Queue, "word"
}

func (l *liveFixture) declare(queue string, arguments amqp091.Table) {
	l.t.Helper()
	_, err := l.channel.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(l.t, err)
	l.t.Cleanup(func() { _, _ = l.channel.QueueDelete(queue, false, false, false) })
}

func (l *liveFixture) state(queue string) amqp091.Queue {
	l.t.Helper()
	q, err := l.channel.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(l.t, err)
	return q
}

func (l *liveFixture) awaitLength(queue string, messages int) {
	l.t.Helper()
	leasetest.Eventually(l.t, queue+" has "+strconv.Itoa(messages)+" messages", func() bool { return l.state(queue).Messages == messages })
}

func (l *liveFixture) get(queue string) amqp091.Delivery {
	l.t.Helper()
	l.awaitLength(queue, 1)
	job, found, err := l.channel.Get(queue, false)
	require.NoError(l.t, err)
	require.True(l.t, found)
	return job
}

// add publishes messages to the empty dead-letter queue.
func (l *liveFixture) add(all ...amqp091.Publishing) {
	l.t.Helper()
	for _, message := range all {
		require.NoError(l.t, l.channel.Publish("", l.deadQueue(), false, false, message))
	}
	l.awaitLength(l.deadQueue(), len(all))
}

// fill adds messages whose IDs are their numbers, and whose kinds are even and odd.
func (l *liveFixture) fill(count, bytes int) {
	l.t.Helper()
	all, body := make([]amqp091.Publishing, count), make([]byte, bytes)
	for n := range all {
		all[n] = amqp091.Publishing{MessageId: strconv.Itoa(n), Type: []string{"even", "odd"}[n%2], DeliveryMode: amqp091.Persistent, Body: body}
	}
	l.add(all...)
}

// numbers returns the IDs from first to below end, in steps, without some.
func numbers(first, end, step int, without ...int) (ids []string) {
	for n := first; n < end; n += step {
		if !slices.Contains(without, n) {
			ids = append(ids, strconv.Itoa(n))
		}
	}
	return ids
}

// drain empties a queue, and returns the IDs of its messages. It first waits until the consumers of
// a command are gone, and their messages are back.
func (l *liveFixture) drain(queue string) (ids []string) {
	l.t.Helper()
	leasetest.Eventually(l.t, queue+" has no consumer", func() bool { return l.state(queue).Consumers == 0 })
	count := l.state(queue).Messages
	deliveries, err := l.channel.Consume(queue, "drain", true, false, false, false, nil)
	require.NoError(l.t, err)
	for range count {
		ids = append(ids, (<-deliveries).MessageId)
	}
	require.NoError(l.t, l.channel.Cancel("drain", false))
	return ids
}

// assertIDs empties a queue, whose messages must have some IDs in their order.
func (l *liveFixture) assertIDs(queue string, ids ...string) {
	l.t.Helper()
	assert.Equal(l.t, ids, l.drain(queue), queue)
}

func (l *liveFixture) resendAll(ctx context.Context) error {
	return l.broker.ResendAll(ctx, []Queues{l.Queues})
}

// eachResend has the kinds of resend that take all messages of [liveFixture.fill].
var eachResend = map[string]func(*liveFixture) error{
	"selection":  func(l *liveFixture) error { return l.ResendMatching(l.t.Context(), Filter{Kind: "*"}) },
	"unfiltered": func(l *liveFixture) error { return l.resendAll(l.t.Context()) },
	"unfiltered without facts": func(l *liveFixture) error {
		l.broker.Facts = nil
		return l.resendAll(l.t.Context())
	},
}

// diedIn has every field of a death, since RabbitMQ 3.13 drops an entry that lacks one.
func diedIn(queue string) amqp091.Table {
	return amqp091.Table{"x-death": []any{amqp091.Table{
		"queue": queue, "reason": "rejected", "count": int64(1), "time": time.Unix(1e9, 0), "exchange": "", "routing-keys": []any{queue},
	}}}
}
