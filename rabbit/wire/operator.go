package wire

import (
	"bytes"
	"encoding/binary"
	"math"
)

// This file has the methods that only the operator's commands for dead letters send or read.

// The replies to the requests in this file.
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

// AppendFanoutExchange writes exchange.declare for a durable fanout exchange, which the broker
// deletes together with its last binding.
func AppendFanoutExchange(dst []byte, channel uint16, name string) []byte {
	const durable, autoDelete = 2, 4
	args := append(AppendShort(AppendShort([]byte{0, 0}, name), "fanout"), durable|autoDelete)
	return AppendMethod(dst, channel, exchangeDeclare, appendLong(args, nil))
}

// AppendDeleteExchange writes exchange.delete.
func AppendDeleteExchange(dst []byte, channel uint16, name string) []byte {
	return AppendMethod(dst, channel, exchangeDelete, append(AppendShort([]byte{0, 0}, name), 0))
}

// AppendBind writes queue.bind with an empty routing key.
func AppendBind(dst []byte, channel uint16, queue, exchange string) []byte {
	args := append(AppendShort(AppendShort(AppendShort([]byte{0, 0}, queue), exchange), ""), 0)
	return AppendMethod(dst, channel, queueBind, appendLong(args, nil))
}

// AppendPriorityConsume is [AppendConsume] for a consumer with a priority. Zero is the default.
func AppendPriorityConsume(dst []byte, channel uint16, queue, tag string, priority int64) []byte {
	var arguments []byte
	if priority != 0 {
		arguments = AppendIntField(nil, "x-priority", priority)
	}
	return AppendConsume(dst, channel, queue, tag, string(appendLong(nil, arguments)))
}

// AppendConfirmedCancel writes a basic.cancel that the broker answers with basic.cancel-ok.
func AppendConfirmedCancel(dst []byte, channel uint16, tag string) []byte {
	return AppendMethod(dst, channel, BasicCancel, append(AppendShort(nil, tag), 0))
}

// ParseQueueCounts reads the numbers of ready messages and of consumers from queue.declare-ok.
func ParseQueueCounts(payload []byte) (ready, consumers int, err error) {
	r := &reader{b: payload}
	r.u32()
	r.short()
	ready, consumers = int(r.u32()), int(r.u32())
	return ready, consumers, r.done("queue.declare-ok")
}

// ParseGetOK reads the delivery tag of basic.get-ok, and the number of messages that remain ready.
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

// AppendTextsField writes a table entry with an array of long strings.
func AppendTextsField(dst []byte, key string, values []string) []byte {
	var array []byte
	for _, value := range values {
		array = appendLong(append(array, 'S'), []byte(value))
	}
	return appendLong(append(AppendShort(dst, key), 'A'), array)
}

// WithCapitalLongs returns a copy of the properties in which every header value of type 'l' that
// needs more than 32 bits has the type 'L', at any depth. It returns nil if there is no such
// value. Celery's client writes these numbers as 'L', and RabbitMQ changes the type to 'l' whenever
// it encodes the headers again.
func (p *Properties) WithCapitalLongs() *Properties {
	changed := *p
	changed.raw = bytes.Clone(p.raw)
	capitalizeLongs(changed.table(), true)
	if bytes.Equal(changed.raw, p.raw) {
		return nil
	}
	return &changed
}

// capitalizeLongs changes the values of a validated table or array in place.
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

// AppendOpenConfirming writes channel.open and confirm.select.
func AppendOpenConfirming(dst []byte, channel uint16) []byte {
	return AppendMethod(AppendMethod(dst, channel, ChannelOpen, []byte{0}), channel, ConfirmSelect, []byte{0})
}
