package queuesim

import (
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	conversationSteps = 60
	// conversationLimit is a delivery limit that a short conversation reaches.
	conversationLimit = 3
)

// peer is a client of the model or of RabbitMQ, with one queue and two channels that take messages.
type peer struct {
	t       *testing.T
	conn    *amqp091.Connection
	queue   string
	control *amqp091.Channel
	takers  [2]consumerChannel
}

// consumerChannel is a channel with one consumer at most.
type consumerChannel struct {
	*amqp091.Channel
	consumes   bool
	deliveries <-chan amqp091.Delivery
	unacked    []uint64
	// got describes all deliveries.
	got []string
}

func newPeer(t *testing.T, conn *amqp091.Connection, queue string) *peer {
	p := &peer{t: t, conn: conn, queue: queue, control: must(conn.Channel())}
	require.NoError(t, p.control.Confirm(false))
	for i := range p.takers {
		p.takers[i].Channel = must(conn.Channel())
	}
	return p
}

func (k *consumerChannel) record(d amqp091.Delivery) {
	count, _ := d.Headers["x-delivery-count"].(int64)
	k.unacked = append(k.unacked, d.DeliveryTag)
	k.got = append(k.got, fmt.Sprintf("%s as %d, redelivered %t, count %d", d.Body, d.DeliveryTag, d.Redelivered, count))
}

// step is one action of a conversation. Its number is a prefetch, a message, or selects a delivery.
type step struct {
	action        string
	taker, number int
}

var actions = strings.Fields("publish publish publish publish publish publish consume consume consume cancel get " +
	"ack ack-multiple nack nack nack-multiple reject reject recover close purge")

func (p *peer) play(s step) error {
	k := &p.takers[s.taker]
	switch s.action {
	case "publish":
		m := amqp091.Publishing{Body: fmt.Append(nil, s.number), DeliveryMode: amqp091.Persistent}
		require.True(p.t, must(p.control.PublishWithDeferredConfirm("", p.queue, false, false, m)).Wait())
	case "purge":
		must(p.control.QueuePurge(p.queue, false))
	case "consume":
		require.NoError(p.t, k.Qos(1+s.number%3, 0, false))
		k.consumes, k.deliveries = true, must(k.Consume(p.queue, strconv.Itoa(s.taker), false, false, false, false, nil))
	case "cancel":
		k.consumes = false
		return k.Cancel(strconv.Itoa(s.taker), false)
	case "get":
		d, ok, err := k.Get(p.queue, false)
		if ok {
			k.record(d)
		}
		return err
	case "recover":
		k.unacked = nil
		return k.Recover(true) //nolint:staticcheck // workers use it
	case "close":
		require.NoError(p.t, k.Close())
		*k = consumerChannel{Channel: must(p.conn.Channel()), got: k.got}
	default:
		return k.settle(s)
	}
	return nil
}

func (k *consumerChannel) settle(s step) error {
	action, multiple := strings.CutSuffix(s.action, "-multiple")
	tag := k.unacked[s.number%len(k.unacked)]
	k.unacked = slices.DeleteFunc(k.unacked, func(o uint64) bool { return o == tag || multiple && o < tag })
	switch action {
	case "ack":
		return k.Ack(tag, multiple)
	case "nack":
		return k.Nack(tag, multiple, true)
	}
	return k.Reject(tag, true)
}

// ready returns the number of ready messages, after the server has read all that a taker has sent.
func (p *peer) ready(taker int) int {
	return must(p.takers[taker].QueueDeclarePassive(p.queue, true, false, false, false, nil)).Messages
}

// receive waits for so many deliveries to each consumer.
func (p *peer) receive(counts [2]int) {
	for i, count := range counts {
		k := &p.takers[i]
		for range count {
			select {
			case d := <-k.deliveries:
				k.record(d)
			case <-time.After(30 * time.Second):
				require.FailNow(p.t, "a delivery is missing", "taker %d has got %q", i, k.got)
			}
		}
	}
}

// conversation plays the same steps with the model and with RabbitMQ.
type conversation struct {
	broker      *broker
	queue       *queue
	model, real *peer
	// counts has the model's deliveries to each consumer in the current step.
	counts [2]int
	// polled is set while a taker may have a message of basic.get.
	polled [2]bool
}

// defined reports whether RabbitMQ's answer to a step is fixed. It promises no order among competing consumers with room, nor
// among the messages of several consumers that return together.
func (c *conversation) defined(s step) bool {
	k, other := c.model.takers[s.taker], c.model.takers[1-s.taker]
	switch s.action {
	case "publish", "close":
		return true
	case "purge":
		return s.number%2 == 0
	case "consume":
		// RabbitMQ 3.10 ends the connection of a consumer that inherits messages. A classic queue and a standby give such a
		// consumer more credit than the model does.
		mayInherit := c.broker.version >= rabbit42 && c.queue.quorum && !c.queue.single && !c.polled[s.taker]
		return !k.consumes && (c.queue.single || !other.consumes) && (len(k.unacked) == 0 || mayInherit)
	case "cancel":
		return k.consumes
	case "get":
		return !c.queue.single && !k.consumes && len(k.unacked) == 0
	}
	return len(k.unacked) > 0
}

func newConversation(t *testing.T, q *queue) *conversation {
	conn, err := amqp091.Dial(leasetest.Service(t, "FENCERIDER_TEST_AMQP_URL"))
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	c := &conversation{queue: q, real: newPeer(t, conn, q.name)}
	version := modelOf(conn.Properties["version"].(string))
	arguments := amqp091.Table{"x-queue-type": "classic"}
	if q.quorum {
		arguments = amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": q.limit, "x-single-active-consumer": q.single}
	}
	if q.limit == noLimit && version < rabbit42 {
		delete(arguments, "x-delivery-limit") // this version has no default limit, and takes -1 literally
	}
	must(c.real.control.QueueDeclare(q.name, true, false, false, false, arguments))
	t.Cleanup(func() { c.real.control.QueueDelete(q.name, false, false, false) })

	c.broker = newBroker(version, c.count, q)
	dial := func(string, string) (net.Conn, error) { return c.broker.dial("") }
	c.model = newPeer(t, must(amqp091.DialConfig("amqp://rabbit.invalid", amqp091.Config{Dial: dial})), q.name)
	t.Cleanup(func() {
		c.model.conn.Close()
		c.broker.serving.Wait()
	})
	return c
}

// modelOf returns the model's version for a version of RabbitMQ.
func modelOf(version string) string {
	switch {
	case version < "3.12":
		return rabbit310
	case version < "4":
		return rabbit313
	case version < rabbit43:
		return rabbit42
	}
	return rabbit43
}

// count counts the model's deliveries to consumers, whose tags are the numbers of their takers.
func (c *conversation) count(e event, m *message) {
	if e == delivered && m.out.consumer.tag != "" {
		c.counts[must(strconv.Atoi(m.out.consumer.tag))]++
	}
}

func (c *conversation) play(t *testing.T, s step) {
	t.Logf("taker %d: %s %d", s.taker, s.action, s.number)
	require.NoError(t, c.model.play(s))
	require.NoError(t, c.real.play(s))
	ready := c.model.ready(s.taker)
	var counts [2]int
	c.broker.locked(func() { counts, c.counts = c.counts, counts })

	c.model.receive(counts)
	c.real.receive(counts)
	for i, k := range c.model.takers {
		require.Equal(t, k.got, c.real.takers[i].got, "the deliveries of taker %d", i)
	}
	leasetest.Eventually(t, "RabbitMQ has the model's number of ready messages", func() error {
		if n := c.real.ready(s.taker); n != ready {
			return fmt.Errorf("%d instead of %d", n, ready)
		}
		return nil
	})
	if s.action == "get" || s.action == "consume" {
		c.polled[s.taker] = s.action == "get"
	}
}

func TestModelDeliversLikeRabbitMQ(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*conversations; seed++ {
		q := &queue{name: leaseclient.NewID("model"), quorum: seed%3 > 0, single: seed%3 == 2, limit: conversationLimit}
		if seed%9 > 6 {
			q.limit = noLimit
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			c, random := newConversation(t, q), rand.New(rand.NewPCG(seed, 11))
			for played := 0; played < conversationSteps; {
				s := step{actions[random.IntN(len(actions))], random.IntN(2), random.IntN(1000)}
				if c.defined(s) {
					c.play(t, s)
					played++
				}
			}
		})
	}
}
