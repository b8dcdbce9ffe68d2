package wire

import (
	"bytes"
	"encoding/binary"
)

// QueueDeclareArgs holds the parts of a queue.declare that the sidecar needs: the queue's name and
// what kind of queue it is.
type QueueDeclareArgs struct {
	Queue             string
	Exclusive, NoWait bool
	// Competing is set if the declaration is non-passive and has no x-single-active-consumer
	// argument. If the broker accepts such a declaration, the queue has ordinary competing
	// consumers.
	Competing bool
	// SingleActive is set if the declaration sets x-single-active-consumer to true.
	SingleActive bool
	// Temporary is set if the broker deletes the queue when it is no longer in use, because it is
	// exclusive, auto-delete or has x-expires.
	Temporary bool
}

// ParseQueueDeclare parses the payload of a queue.declare frame. It doesn't decode the arguments
// table, but only searches the raw bytes for the argument names that it needs.
func ParseQueueDeclare(payload []byte) (QueueDeclareArgs, error) {
	r := &reader{b: payload}
	r.u32()
	r.u16()
	q := QueueDeclareArgs{Queue: r.short()}
	const passive, exclusive, autoDelete, noWait = 1, 4, 8, 16
	bits := r.u8()
	q.Exclusive, q.NoWait = bits&exclusive != 0, bits&noWait != 0
	q.Competing = bits&passive == 0 && !bytes.Contains(payload, []byte("x-single-active-consumer"))
	q.SingleActive = bytes.Contains(payload, []byte("x-single-active-consumert\x01"))
	q.Temporary = bits&(exclusive|autoDelete) != 0 || bytes.Contains(payload, []byte("x-expires"))
	return q, r.done("queue.declare")
}

// AppendExclusiveQueue appends a queue.declare for an exclusive queue, which the broker deletes
// when the connection closes.
func AppendExclusiveQueue(dst []byte, channel uint16, name string) []byte {
	const exclusive = 4
	args := append(AppendShort([]byte{0, 0}, name), exclusive)
	// Ask for a classic queue explicitly, because the virtual host's default queue type may not
	// support exclusive queues.
	return AppendMethod(dst, channel, QueueDeclare, appendLong(args, AppendTextField(nil, "x-queue-type", "classic")))
}

// AppendDeleteQueue appends a queue.delete frame with no-wait set.
func AppendDeleteQueue(dst []byte, channel uint16, name string) []byte {
	const noWait = 4
	return AppendMethod(dst, channel, QueueDelete, append(AppendShort([]byte{0, 0}, name), noWait))
}

// AppendIdleConsumer appends a basic.consume with no-ack set, using the queue's name as the
// consumer tag.
func AppendIdleConsumer(dst []byte, channel uint16, queue string) []byte {
	const noAck = 2
	return AppendMethod(dst, channel, BasicConsume, append(AppendShort(AppendShort([]byte{0, 0}, queue), queue), noAck, 0, 0, 0, 0))
}

// AppendPassiveQueue appends a passive queue.declare, which only checks that the queue exists.
func AppendPassiveQueue(dst []byte, channel uint16, name string) []byte {
	const passive = 1
	return AppendMethod(dst, channel, QueueDeclare, append(AppendShort([]byte{0, 0}, name), passive, 0, 0, 0, 0))
}

// Consume holds the arguments of basic.consume.
type Consume struct {
	Queue, Tag               string
	NoAck, Exclusive, NoWait bool
	// Arguments is the encoded arguments table, including its length prefix.
	Arguments string
}

// ParseConsume parses the payload of a basic.consume frame.
func ParseConsume(payload []byte) (Consume, error) {
	r := &reader{b: payload}
	r.u32()
	r.u16()
	c := Consume{Queue: r.short(), Tag: r.short()}
	bits := r.u8()
	c.NoAck, c.Exclusive, c.NoWait, c.Arguments = bits&2 != 0, bits&4 != 0, bits&8 != 0, string(r.b)
	return c, r.done("basic.consume")
}

// AppendConsume appends a basic.consume frame with manual acknowledgements and no-wait set.
func AppendConsume(dst []byte, channel uint16, queue, tag, arguments string) []byte {
	const noWait = 8
	args := append(AppendShort(AppendShort([]byte{0, 0}, queue), tag), noWait)
	return AppendMethod(dst, channel, BasicConsume, append(args, arguments...))
}

// AppendCancel appends a basic.cancel frame with no-wait set.
func AppendCancel(dst []byte, channel uint16, tag string) []byte {
	const noWait = 1
	return AppendMethod(dst, channel, BasicCancel, append(AppendShort(nil, tag), noWait))
}

// Qos holds the arguments of basic.qos.
type Qos struct {
	// Messages is the prefetch count. Zero means no limit.
	Messages uint16
	// Global is set if all consumers on the channel share the prefetch count. Otherwise, the count
	// applies separately to each consumer that is started afterward.
	Global bool
}

// ParseQos parses the payload of a basic.qos frame.
func ParseQos(payload []byte) (Qos, error) {
	r := &reader{b: payload}
	r.u32()
	r.u32()
	q := Qos{Messages: r.u16(), Global: r.u8()&1 != 0}
	return q, r.done("basic.qos")
}

// Append appends q to dst as a basic.qos frame.
func (q Qos) Append(dst []byte, channel uint16) []byte {
	var bits byte
	if q.Global {
		bits = 1
	}
	return AppendMethod(dst, channel, BasicQos, append(binary.BigEndian.AppendUint16(make([]byte, 4), q.Messages), bits))
}

// AppendGet appends a basic.get frame with manual acknowledgement.
func AppendGet(dst []byte, channel uint16, queue string) []byte {
	return AppendMethod(dst, channel, BasicGet, append(AppendShort([]byte{0, 0}, queue), 0))
}

// Get holds the arguments of basic.get.
type Get struct {
	Queue string
	NoAck bool
}

// ParseGet parses the payload of a basic.get frame.
func ParseGet(payload []byte) (Get, error) {
	r := &reader{b: payload}
	r.u32()
	r.u16()
	g := Get{Queue: r.short()}
	g.NoAck = r.u8()&1 != 0
	return g, r.done("basic.get")
}

// ParseName returns a method's first argument, which must be a short string. That is the queue name
// for queue.declare-ok, and the consumer tag for basic.consume-ok, basic.cancel and
// basic.cancel-ok.
func ParseName(payload []byte) (string, error) {
	r := &reader{b: payload}
	r.u32()
	name := r.short()
	return name, r.done("method")
}

// Delivery holds the arguments of basic.deliver or basic.get-ok. Consumer is empty for
// basic.get-ok.
type Delivery struct {
	Consumer             string
	Tag                  uint64
	Redelivered          bool
	Exchange, RoutingKey string
}

// ParseDelivery parses the payload of a basic.deliver or basic.get-ok frame.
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

// AppendRetagged appends a copy of a delivery frame with a new delivery tag and, for basic.deliver,
// a new consumer tag. The frame must already have been validated by [ParseDelivery].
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

// SetRedelivered sets or clears the redelivered flag of a delivery frame in place. The frame must
// already have been validated by [ParseDelivery].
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

// Ack holds the arguments of a worker's basic.ack, basic.nack or basic.reject.
type Ack struct {
	Tag               uint64
	Multiple, Requeue bool
}

// ParseAcknowledgement parses the payload of a basic.ack, basic.nack or basic.reject frame.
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

// Append appends the acknowledgement to dst as a frame of method m, which must be basic.ack,
// basic.nack or basic.reject.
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

// WithConsumerTag returns a copy of a basic.consume, consume-ok, cancel or cancel-ok frame with its
// consumer tag replaced. The frame must be well-formed.
func WithConsumerTag(f Frame, tag string) Frame {
	p, at := f.Payload(), 4
	if f.Method() == BasicConsume {
		const queueAt = 6
		at = queueAt + 1 + int(p[queueAt])
	}
	return AppendFrame(nil, FrameMethod, f.Channel(), p[:at], AppendShort(nil, tag), p[at+1+int(p[at]):])
}
