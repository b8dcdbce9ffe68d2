package queuesim

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

// The versions of RabbitMQ that the model knows.
const (
	rabbit310 = "3.10"
	rabbit313 = "3.13"
	rabbit42  = "4.2"
	rabbit43  = "4.3"
)

const queuePurge wire.Method = 50<<16 | 30

// event is a step in the life of a message.
type event string

const (
	arrived      event = "arrives"
	delivered    event = "is delivered"
	returned     event = "returns"
	acknowledged event = "is acknowledged"
	dropped      event = "is dropped"
	purged       event = "is purged"
)

var errDown = errors.New("the server is down")

// broker is the model of RabbitMQ. It calls observe with its lock held.
type broker struct {
	sync.Mutex
	version     string
	observe     func(event, *message)
	queues      map[string]*queue
	connections map[*connection]bool
	numbered    int
	down        bool
	serving     sync.WaitGroup
}

type connection struct {
	net.Conn
	// client is the name of the worker on whose behalf the connection was opened.
	client   string
	channels map[uint16]*channel
	// silentChecks counts the checks of the heartbeat since the last frame.
	silentChecks      int
	closed            chan struct{}
	hasExclusiveQueue bool
}

type channel struct {
	conn               *connection
	id                 uint16
	prefetch           int
	confirms, closing  bool
	lastTag, published uint64
	unacked            []*delivery
	burst              commandBurst
	// publish and properties belong to the message that is arriving.
	publish    wire.Publish
	properties *wire.Properties
	// hasDeclared is set once the channel has declared a queue of jobs, and not passively.
	hasDeclared bool
	// hasPlainConsumer is set once the channel has consumed a queue without jobs.
	hasPlainConsumer bool
}

func newBroker(version string, observe func(event, *message), queues ...*queue) *broker {
	b := &broker{version: version, observe: observe, queues: map[string]*queue{}, connections: map[*connection]bool{}}
	for _, q := range queues {
		b.queues[q.name] = q
	}
	return b
}

func (b *broker) locked(f func()) {
	b.Lock()
	defer b.Unlock()
	f()
}

func (b *broker) dial(client string) (net.Conn, error) {
	b.Lock()
	defer b.Unlock()
	if b.down {
		return nil, errDown
	}
	near, far := link(time.Millisecond)
	c := &connection{Conn: far, client: client, channels: map[uint16]*channel{}, closed: make(chan struct{})}
	b.connections[c] = true
	b.serving.Go(func() { b.serve(c) })
	return near, nil
}

func (b *broker) serve(c *connection) {
	version := wire.AppendTextField(nil, "version", b.version+".0")
	start := slices.Concat(binary.BigEndian.AppendUint32([]byte{0, 9}, uint32(len(version))), version, []byte("\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US"))
	r := bufio.NewReader(c)
	_, err := io.ReadFull(r, make([]byte, len(wire.ProtocolHeader)))
	c.Write(wire.AppendMethod(nil, 0, wire.ConnectionStart, start))
	for err == nil {
		var f wire.Frame
		f, err = wire.ReadFrame(r, 1<<20)
		b.locked(func() {
			c.silentChecks = 0
			if err != nil || f.Method() != wire.BasicNack && f.Method() != wire.BasicReject {
				b.endBursts(c)
			}
			switch {
			case err != nil || !b.connections[c]:
				b.disconnect(c)
			case f.Channel() == 0:
				b.onConnectionFrame(c, f)
			default:
				b.onChannelFrame(c, f)
			}
			if r.Buffered() == 0 {
				b.endBursts(c)
			}
			b.dispatch()
		})
	}
}

// sendHeartbeats sends heartbeats, and drops a client that is silent for two to three intervals.
func (b *broker) sendHeartbeats(c *connection, interval time.Duration) {
	for half := 1; sleep(interval/2, c.closed); half++ {
		b.locked(func() {
			c.Write(wire.Heartbeat)
			if half%2 == 0 {
				c.silentChecks++
			}
			if c.silentChecks > 2 {
				b.disconnect(c)
				b.dispatch()
			}
		})
	}
}

// drop closes a connection with an error.
func (b *broker) drop(c *connection, code uint16) {
	c.Write(wire.Close{Code: code}.Append(nil, 0, wire.ConnectionClose))
	b.disconnect(c)
}

func (b *broker) disconnect(c *connection) {
	if !b.connections[c] {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(c.channels)) {
		b.endChannel(c.channels[id])
	}
	maps.DeleteFunc(b.queues, func(_ string, q *queue) bool { return q.owner == c })
	delete(b.connections, c)
	close(c.closed)
	c.Close()
}

func (b *broker) endBursts(c *connection) {
	for _, id := range slices.Sorted(maps.Keys(c.channels)) {
		b.endBurst(c.channels[id])
	}
}

func (b *broker) endChannel(ch *channel) {
	b.endBurst(ch)
	b.cancel(func(c *consumer) bool { return c.ch == ch })
	b.requeueAll(ch, wire.ChannelClose)
}

// refuse closes a channel with an error.
func (b *broker) refuse(ch *channel, code uint16, cause wire.Method) {
	b.endChannel(ch)
	ch.closing = true
	ch.conn.Write(wire.Close{Code: code, Method: cause}.Append(nil, ch.id, wire.ChannelClose))
}

// reply sends the reply to a method, which has the next number.
func (ch *channel) reply(to wire.Method, args ...byte) {
	ch.conn.Write(wire.AppendMethod(nil, ch.id, to+1, args))
}

func (b *broker) onConnectionFrame(c *connection, f wire.Frame) {
	switch f.Method() {
	case wire.ConnectionStartOK:
		c.Write(wire.Tune{ChannelMax: 100, FrameMax: 1 << 17, Heartbeat: 60}.Append(nil, wire.ConnectionTune))
	case wire.ConnectionTuneOK:
		if seconds := must(wire.ParseTune(f.Payload())).Heartbeat; seconds > 0 {
			b.serving.Go(func() { b.sendHeartbeats(c, time.Duration(seconds)*time.Second) })
		}
	case wire.ConnectionOpen:
		c.Write(wire.AppendMethod(nil, 0, wire.ConnectionOpenOK, []byte{0}))
	case wire.ConnectionClose:
		c.Write(wire.AppendMethod(nil, 0, wire.ConnectionCloseOK, nil))
		b.disconnect(c)
	}
}

func (b *broker) onChannelFrame(c *connection, f wire.Frame) {
	ch, m := c.channels[f.Channel()], f.Method()
	switch {
	case (ch == nil) != (m == wire.ChannelOpen):
		b.drop(c, 504)
	case m == wire.ChannelOpen:
		ch = &channel{conn: c, id: f.Channel()}
		c.channels[ch.id] = ch
		ch.reply(m, 0, 0, 0, 0)
	case m == wire.ChannelCloseOK:
		delete(c.channels, ch.id)
	case ch.closing:
	case m == wire.ChannelClose:
		b.endChannel(ch)
		delete(c.channels, ch.id)
		ch.reply(m)
	case f.Type() == wire.FrameMethod:
		b.onMethod(ch, m, f.Payload())
	case f.Type() == wire.FrameHeader:
		_, ch.properties = wire.ParseContent(f)
	case f.Type() == wire.FrameBody:
		b.onPublish(ch.publish, ch.properties, f.Payload())
		if ch.confirms {
			ch.published++
			c.Write(wire.AppendAck(nil, ch.id, ch.published))
		}
	}
}

func (b *broker) onMethod(ch *channel, m wire.Method, payload []byte) {
	wantsReply := payload[len(payload)-1] == 0
	switch m {
	case wire.BasicPublish:
		ch.publish = must(wire.ParsePublish(payload))
	case exchangeDeclare, queueBind:
		ch.reply(m)
	case wire.QueueDeclare:
		b.onDeclare(ch, must(wire.ParseQueueDeclare(payload)))
	case wire.QueueDelete:
		// The name of the queue is in the same place as in basic.get.
		delete(b.queues, must(wire.ParseGet(payload)).Queue)
		if wantsReply {
			ch.reply(m, 0, 0, 0, 0)
		}
	case queuePurge:
		q := b.queues[must(wire.ParseGet(payload)).Queue]
		ch.reply(m, binary.BigEndian.AppendUint32(nil, uint32(q.ready()))...)
		b.purge(q)
	case wire.BasicQos:
		ch.prefetch = int(must(wire.ParseQos(payload)).Messages)
		ch.reply(m)
	case wire.BasicConsume:
		c := must(wire.ParseConsume(payload))
		b.consume(ch, b.queues[c.Queue], c.Tag)
		ch.hasPlainConsumer = ch.hasPlainConsumer || c.Queue == "events"
		if !c.NoWait {
			ch.reply(m, wire.AppendShort(nil, c.Tag)...)
		}
	case wire.BasicCancel:
		tag := must(wire.ParseName(payload))
		b.cancel(func(c *consumer) bool { return c.ch == ch && c.tag == tag })
		if wantsReply {
			ch.reply(m, wire.AppendShort(nil, tag)...)
		}
	case wire.BasicGet:
		b.onGet(ch, b.queues[must(wire.ParseGet(payload)).Queue])
	case wire.BasicRecover:
		b.requeueAll(ch, m)
		ch.reply(m)
	case wire.BasicAck, wire.BasicNack, wire.BasicReject:
		b.onAck(ch, m, must(wire.ParseAcknowledgement(m, payload)))
	case wire.ConfirmSelect:
		ch.confirms = true
		if wantsReply {
			ch.reply(m)
		}
	case wire.TxSelect, wire.TxCommit:
		if ch.confirms {
			b.refuse(ch, 406, m)
			return
		}
		ch.reply(m)
	default:
		b.drop(ch.conn, 540)
	}
}

// onDeclare creates an exclusive queue. All other queues exist from the start.
func (b *broker) onDeclare(ch *channel, d wire.QueueDeclareArgs) {
	if b.queues[d.Queue] == nil && d.Exclusive {
		b.queues[d.Queue] = &queue{name: d.Queue, owner: ch.conn}
		ch.conn.hasExclusiveQueue = true
	}
	switch q := b.queues[d.Queue]; {
	case q == nil:
		b.refuse(ch, 404, wire.QueueDeclare)
	case q.owner != nil && q.owner != ch.conn:
		b.refuse(ch, 405, wire.QueueDeclare)
	case !d.NoWait:
		ch.hasDeclared = ch.hasDeclared || d.Competing && !d.Exclusive
		b.recordBacklog(ch.conn, q)
		args := binary.BigEndian.AppendUint32(wire.AppendShort(nil, q.name), uint32(q.ready()))
		ch.reply(wire.QueueDeclare, binary.BigEndian.AppendUint32(args, uint32(len(q.consumers)))...)
	}
}

func (b *broker) onGet(ch *channel, q *queue) {
	if q.ready() == 0 {
		ch.conn.Write(wire.AppendMethod(nil, ch.id, wire.BasicGetEmpty, []byte{0}))
		return
	}
	b.numbered++
	b.deliver(&consumer{ch: ch, queue: q, number: b.numbered, cancelled: true}, wire.BasicGetOK)
}

func (b *broker) onAck(ch *channel, m wire.Method, a wire.Ack) {
	if !slices.ContainsFunc(ch.unacked, func(d *delivery) bool { return d.tag == a.Tag }) {
		b.refuse(ch, 406, m)
		return
	}
	taken := b.take(ch, a)
	if m != wire.BasicAck && a.Requeue {
		b.requeueFrame(ch, taken, m)
		return
	}
	for _, d := range taken {
		if m == wire.BasicAck {
			b.observe(acknowledged, d.message)
		} else {
			b.observe(dropped, d.message)
		}
	}
}
