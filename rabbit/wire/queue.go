package wire

import (
	"bytes"
	"encoding/binary"
)

// QueueDeclareArgs are the arguments of queue.declare that say which queue it is.
type QueueDeclareArgs struct {
	Queue             string
	Exclusive, NoWait bool
	// Competing is set if the broker accepts the declaration only for a queue without a single active consumer.
	Competing bool
	// Temporary is set if the broker deletes the queue once it is not in use.
	Temporary bool
}

// ParseQueueDeclare reads the payload of queue.declare. Its table is searched, and not parsed.
func ParseQueueDeclare(payload []byte) (QueueDeclareArgs, error) {
	r := &reader{b: payload}
	r.u32()
	r.u16()
	q := QueueDeclareArgs{Queue: r.short()}
	const passive, exclusive, autoDelete, noWait = 1, 4, 8, 16
	bits := r.u8()
	q.Exclusive, q.NoWait = bits&exclusive != 0, bits&noWait != 0
	q.Competing = bits&passive == 0 && !bytes.Contains(payload, []byte("x-single-active-consumer"))
	q.Temporary = bits&(exclusive|autoDelete) != 0 || bytes.Contains(payload, []byte("x-expires"))
	return q, r.done("queue.declare")
}

// AppendExclusiveQueue writes queue.declare for an exclusive queue, which the
// broker deletes when its connection closes.
func AppendExclusiveQueue(dst []byte, channel uint16, name string) []byte {
	const exclusive = 4
	args := append(AppendShort([]byte{0, 0}, name), exclusive)
	// A virtual host may have another default type, which cannot be exclusive.
	return AppendMethod(dst, channel, QueueDeclare, appendLong(args, AppendTextField(nil, "x-queue-type", "classic")))
}

// AppendDeleteQueue writes queue.delete with no-wait.
func AppendDeleteQueue(dst []byte, channel uint16, name string) []byte {
	const noWait = 4
	return AppendMethod(dst, channel, QueueDelete, append(AppendShort([]byte{0, 0}, name), noWait))
}

// AppendIdleConsumer writes basic.consume with no-ack. The consumer tag is the name
// of the queue.
func AppendIdleConsumer(dst []byte, channel uint16, queue string) []byte {
	const noAck = 2
	return AppendMethod(dst, channel, BasicConsume, append(AppendShort(AppendShort([]byte{0, 0}, queue), queue), noAck, 0, 0, 0, 0))
}

// AppendPassiveQueue writes a passive queue.declare, which only checks that the
// queue exists.
func AppendPassiveQueue(dst []byte, channel uint16, name string) []byte {
	const passive = 1
	return AppendMethod(dst, channel, QueueDeclare, append(AppendShort([]byte{0, 0}, name), passive, 0, 0, 0, 0))
}

// Consume are the arguments of basic.consume.
type Consume struct {
	Queue, Tag               string
	NoAck, Exclusive, NoWait bool
	// Arguments is the encoded table, including its length.
	Arguments string
}

// ParseConsume reads the payload of basic.consume.
func ParseConsume(payload []byte) (Consume, error) {
	r := &reader{b: payload}
	r.u32()
	r.u16()
	c := Consume{Queue: r.short(), Tag: r.short()}
	bits := r.u8()
	c.NoAck, c.Exclusive, c.NoWait, c.Arguments = bits&2 != 0, bits&4 != 0, bits&8 != 0, string(r.b)
	return c, r.done("basic.consume")
}

// AppendConsume writes basic.consume with manual acknowledgements and no-wait.
func AppendConsume(dst []byte, channel uint16, queue, tag, arguments string) []byte {
	const noWait = 8
	args := append(AppendShort(AppendShort([]byte{0, 0}, queue), tag), noWait)
	return AppendMethod(dst, channel, BasicConsume, append(args, arguments...))
}

// AppendCancel writes basic.cancel with no-wait.
func AppendCancel(dst []byte, channel uint16, tag string) []byte {
	const noWait = 1
	return AppendMethod(dst, channel, BasicCancel, append(AppendShort(nil, tag), noWait))
}

// Qos is basic.qos.
type Qos struct {
	// Messages is the prefetch count. Zero means no limit.
	Messages uint16
	// Global is set when all consumers of the channel share the prefetch. Otherwise each later consumer
	// has it for itself.
	Global bool
}

// ParseQos reads the payload of basic.qos.
func ParseQos(payload []byte) (Qos, error) {
	r := &reader{b: payload}
	r.u32()
	r.u32()
	q := Qos{Messages: r.u16(), Global: r.u8()&1 != 0}
	return q, r.done("basic.qos")
}

// Append writes basic.qos.
func (q Qos) Append(dst []byte, channel uint16) []byte {
	var bits byte
	if q.Global {
		bits = 1
	}
	return AppendMethod(dst, channel, BasicQos, append(binary.BigEndian.AppendUint16(make([]byte, 4), q.Messages), bits))
}

// AppendGet writes basic.get with manual acknowledgement.
func AppendGet(dst []byte, channel uint16, queue string) []byte {
	return AppendMethod(dst, channel, BasicGet, append(AppendShort([]byte{0, 0}, queue), 0))
}

// Get are the arguments of basic.get.
type Get struct {
	Queue string
	NoAck bool
}

// ParseGet reads the payload of basic.get.
func ParseGet(payload []byte) (Get, error) {
	r := &reader{b: payload}
	r.u32()
	r.u16()
	g := Get{Queue: r.short()}
	g.NoAck = r.u8()&1 != 0
	return g, r.done("basic.get")
}

// ParseName reads the name that a method begins with: the queue of
// queue.declare-ok, the consumer of basic.consume-ok, basic.cancel and
// basic.cancel-ok.
func ParseName(payload []byte) (string, error) {
	r := &reader{b: payload}
	r.u32()
	name := r.short()
	return name, r.done("method")
}

// Delivery is basic.deliver or basic.get-ok; the latter has no consumer.
type Delivery struct {
	Consumer             string
	Tag                  uint64
	Redelivered          bool
	Exchange, RoutingKey string
}

// ParseDelivery reads the payload of basic.deliver or basic.get-ok.
func ParseDelivery(m Method, payload []byte) (Delivery, error) {
	r := &reader{b: payload}
	r.u32()
	var d Delivery
	if m == BasicDeliver {
		d.Consumer = r.short()
	}
	d.Tag = r.u64()
	d.Redelivered = r.u8()&1 != 0
	d.Exchange, d.RoutingKey = r.short(), r.short()
	return d, r.done("delivery")
}

// AppendRetagged copies a delivery frame with a new delivery tag and, for
// basic.deliver, a new consumer tag. [ParseDelivery] must have accepted the frame.
func AppendRetagged(dst []byte, f Frame, consumer string, tag uint64) []byte {
	r := &reader{b: f.Payload()}
	head := method(Method(r.u32()))
	if f.Method() == BasicDeliver {
		r.short()
		head = AppendShort(head, consumer)
	}
	r.u64()
	return AppendFrame(dst, FrameMethod, f.Channel(), binary.BigEndian.AppendUint64(head, tag), r.b)
}

// SetRedelivered changes that flag in a frame that [ParseDelivery] has read.
func SetRedelivered(f Frame, redelivered bool) {
	r := &reader{b: f.Payload()}
	r.u32()
	if f.Method() == BasicDeliver {
		r.short()
	}
	r.u64()
	r.b[0] = 0
	if redelivered {
		r.b[0] = 1
	}
}

// Ack is basic.ack, basic.nack or basic.reject of a worker.
type Ack struct {
	Tag               uint64
	Multiple, Requeue bool
}

// ParseAcknowledgement reads the payload of basic.ack, basic.nack or basic.reject.
func ParseAcknowledgement(m Method, payload []byte) (Ack, error) {
	r := &reader{b: payload}
	r.u32()
	a := Ack{Tag: r.u64()}
	bits := r.u8()
	switch m {
	case BasicAck:
		a.Multiple = bits&1 != 0
	case BasicNack:
		a.Multiple, a.Requeue = bits&1 != 0, bits&2 != 0
	default:
		a.Requeue = bits&1 != 0
	}
	return a, r.done("acknowledgement")
}

// Append writes the method m, which is basic.ack, basic.nack or basic.reject.
func (a Ack) Append(dst []byte, channel uint16, m Method) []byte {
	var bits byte
	switch {
	case m == BasicReject && a.Requeue, m != BasicReject && a.Multiple:
		bits = 1
	}
	if m == BasicNack && a.Requeue {
		bits |= 2
	}
	return AppendMethod(dst, channel, m, append(binary.BigEndian.AppendUint64(nil, a.Tag), bits))
}

// WithConsumerTag returns a basic.consume, consume-ok, cancel or cancel-ok with another consumer tag. The frame must be valid.
func WithConsumerTag(f Frame, tag string) Frame {
	p, at := f.Payload(), 4
	if f.Method() == BasicConsume {
		const queueAt = 6
		at = queueAt + 1 + int(p[queueAt])
	}
	return AppendFrame(nil, FrameMethod, f.Channel(), p[:at], AppendShort(nil, tag), p[at+1+int(p[at]):])
}
