package wire

import (
	"bytes"
	"encoding/binary"
	"math"
)

// This file contains the AMQP methods that are used only by the operator commands for dead-letter
// queues, and for republishing waiting jobs.

// The broker's replies to exchange.declare, exchange.delete and queue.bind.
const (
	ExchangeDeclareOK Method = 40<<16 | 11
	ExchangeDeleteOK  Method = 40<<16 | 21
	QueueBindOK       Method = 50<<16 | 21
)

const (
	exchangeDeclare Method = 40<<16 | 10
	exchangeDelete  Method = 40<<16 | 20
	queueBind       Method = 50<<16 | 20
)

// AppendDirectExchange appends an exchange.declare for a durable, auto-delete direct exchange. The
// broker deletes the exchange when its last binding is removed.
func AppendDirectExchange(dst []byte, channel uint16, name string) []byte {
	return appendExchange(dst, channel, name, "direct")
}

// AppendFanoutExchange is like [AppendDirectExchange], but declares a fanout exchange.
func AppendFanoutExchange(dst []byte, channel uint16, name string) []byte {
	return appendExchange(dst, channel, name, "fanout")
}

func appendExchange(dst []byte, channel uint16, name, kind string) []byte {
	const durable, autoDelete = 2, 4
	args := append(AppendShort(AppendShort([]byte{0, 0}, name), kind), durable|autoDelete)
	return AppendMethod(dst, channel, exchangeDeclare, appendLong(args, nil))
}

// AppendDeleteExchange appends an exchange.delete frame.
func AppendDeleteExchange(dst []byte, channel uint16, name string) []byte {
	return AppendMethod(dst, channel, exchangeDelete, append(AppendShort([]byte{0, 0}, name), 0))
}

// AppendBind appends a queue.bind frame.
func AppendBind(dst []byte, channel uint16, queue, exchange, key string) []byte {
	args := append(AppendShort(AppendShort(AppendShort([]byte{0, 0}, queue), exchange), key), 0)
	return AppendMethod(dst, channel, queueBind, appendLong(args, nil))
}

// AppendPriorityConsume is like [AppendConsume], but sets the consumer's priority (x-priority).
// Zero is the default priority.
func AppendPriorityConsume(dst []byte, channel uint16, queue, tag string, priority int64) []byte {
	var arguments []byte
	if priority != 0 {
		arguments = AppendIntField(nil, "x-priority", priority)
	}
	return AppendConsume(dst, channel, queue, tag, string(appendLong(nil, arguments)))
}

// AppendConfirmedCancel appends a basic.cancel without no-wait, so that the broker replies with
// basic.cancel-ok.
func AppendConfirmedCancel(dst []byte, channel uint16, tag string) []byte {
	return AppendMethod(dst, channel, BasicCancel, append(AppendShort(nil, tag), 0))
}

// ParseQueueCounts returns the number of ready messages and the number of consumers from the
// payload of a queue.declare-ok frame.
func ParseQueueCounts(payload []byte) (ready, consumers int, err error) {
	r := &reader{b: payload}
	r.u32()
	r.short()
	ready, consumers = int(r.u32()), int(r.u32())
	return ready, consumers, r.done("queue.declare-ok")
}

// ParseGetOK returns the delivery tag and the number of ready messages left in the queue from the
// payload of a basic.get-ok frame.
func ParseGetOK(payload []byte) (tag uint64, remaining int, err error) {
	r := &reader{b: payload}
	r.u32()
	tag = r.u64()
	r.u8()
	r.short()
	r.short()
	remaining = int(r.u32())
	return tag, remaining, r.done("basic.get-ok")
}

// AppendTextsField appends a table entry whose value is an array of long strings.
func AppendTextsField(dst []byte, key string, values []string) []byte {
	var array []byte
	for _, value := range values {
		array = appendLong(append(array, 'S'), []byte(value))
	}
	return appendLong(append(AppendShort(dst, key), 'A'), array)
}

// WithCapitalLongs returns a copy of the properties in which every header value of type 'l' that
// doesn't fit in 32 bits is changed to type 'L', at any nesting depth. It returns nil if there are
// no such values. This restores Celery's encoding: its client writes large integers as 'L', and
// RabbitMQ changes them to 'l' whenever it re-encodes the headers.
func (p *Properties) WithCapitalLongs() *Properties {
	changed := *p
	changed.raw = bytes.Clone(p.raw)
	capitalizeLongs(changed.table(), true)
	if bytes.Equal(changed.raw, p.raw) {
		return nil
	}
	return &changed
}

// capitalizeLongs changes the type of integers that don't fit in 32 bits from 'l' to 'L', in place.
// b must be a table or array that has already been validated.
func capitalizeLongs(b []byte, isTable bool) {
	for len(b) > 0 {
		if isTable {
			b = b[1+int(b[0]):]
		}
		size, _ := valueSize(b[0], b[1:], 0) // ParseProperties has validated the value
		switch value := b[1 : 1+size]; b[0] {
		case 'l':
			if n := int64(binary.BigEndian.Uint64(value)); n < math.MinInt32 || n > math.MaxInt32 {
				b[0] = 'L'
			}
		case 'F', 'A':
			capitalizeLongs(value[4:], b[0] == 'F')
		}
		b = b[1+size:]
	}
}

// AppendOpenConfirming appends channel.open and confirm.select, which together open a channel in
// confirm mode.
func AppendOpenConfirming(dst []byte, channel uint16) []byte {
	return AppendMethod(AppendMethod(dst, channel, ChannelOpen, []byte{0}), channel, ConfirmSelect, []byte{0})
}
