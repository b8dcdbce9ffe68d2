package settle

import (
	"encoding/binary"
	"errors"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/wire"
)

// payloadVersion is the first byte of an encoded message in the commit log.
const payloadVersion = 1

// headerPresence stores the name of the presence queue, which exists for as long as the message's
// original connection is open. The header appears only in the commit log. It uses the stamp's
// prefix, so that every version of the sidecar removes it before publishing.
const headerPresence = fence.HeaderPrefix + "presence"

// headerPermission stores the publish permission that the message needs, if the worker's RabbitMQ
// user isn't yet known to have it. The header appears only in the commit log.
const headerPermission = fence.HeaderPrefix + "right"

// headerShort marks a message that has [Message.ShortStamp] set. The header appears only in the
// commit log.
const headerShort = fence.HeaderPrefix + "short"

// headerText marks a message whose stamp headers are all encoded as strings. The header appears
// only in the commit log.
const headerText = fence.HeaderPrefix + "text"

// headerLoggedOrigin stores [Message.Origin], and appears only in the commit log.
// [fence.HeaderOrigin] can't be used for this, because a worker may have copied that header from a
// job into an unrelated message.
const headerLoggedOrigin = fence.HeaderPrefix + "carries"

// EncodePayload encodes a message, without its stamp, for the commit log. The fields are, in order:
// version, mandatory flag, virtual host, exchange, routing key, length of the properties,
// properties, and body. The message's [Metadata] is encoded as extra headers.
func EncodePayload(vhost string, p *Message) []byte {
	raw := p.Raw
	headers := p.appendOrigin(nil, headerLoggedOrigin)
	if p.Metadata.Presence != "" {
		headers = wire.AppendTextField(headers, headerPresence, p.Metadata.Presence)
	}
	if p.Metadata.Permission != "" {
		headers = wire.AppendTextField(headers, headerPermission, p.Metadata.Permission)
	}
	if p.ShortStamp {
		headers = wire.AppendIntField(headers, headerShort, 1)
	}
	if p.TextStamp {
		headers = wire.AppendIntField(headers, headerText, 1)
	}
	if headers != nil {
		raw = p.Props.Rewrite(isStampHeader, headers, "")
	}
	out := make([]byte, 0, PayloadSize(vhost, p)+len(raw)-len(p.Raw))
	out = append(out, payloadVersion, flag(p.Mandatory))
	out = wire.AppendShort(out, vhost)
	out = wire.AppendShort(out, p.Exchange)
	out = wire.AppendShort(out, p.RoutingKey)
	out = binary.BigEndian.AppendUint32(out, uint32(len(raw)))
	out = append(out, raw...)
	return append(out, p.Body...)
}

// PayloadSize returns the length of a message's encoding in the commit log, excluding the extra
// headers that [EncodePayload] adds.
func PayloadSize(vhost string, p *Message) int {
	return 2 + 3 + len(vhost) + len(p.Exchange) + len(p.RoutingKey) + 4 + len(p.Raw) + len(p.Body)
}

func flag(b bool) byte {
	if b {
		return 1
	}
	return 0
}

var errBadPayload = errors.New("commit log carries a message that cannot be read")

// DecodePayload decodes the output of [EncodePayload].
func DecodePayload(b []byte) (vhost string, p *Message, err error) {
	if len(b) < 2 || b[0] != payloadVersion || b[1] > 1 {
		return "", nil, errBadPayload
	}
	p = &Message{}
	p.Mandatory = b[1] == 1
	b, err = readShorts(b[2:], &vhost, &p.Exchange, &p.RoutingKey)
	if err != nil || len(b) < 4 {
		return "", nil, errBadPayload
	}
	n := binary.BigEndian.Uint32(b)
	b = b[4:]
	if uint64(n) > uint64(len(b)) {
		return "", nil, errBadPayload
	}
	p.Raw, p.Body = b[:n], b[n:]
	props, err := wire.ParseProperties(p.Raw)
	if err != nil {
		return "", nil, errBadPayload
	}
	p.Props = props
	props.Headers(func(f wire.Field) {
		switch f.Key {
		case headerPresence:
			p.Metadata.Presence, _ = f.Text()
		case headerPermission:
			p.Metadata.Permission, _ = f.Text()
		case headerLoggedOrigin:
			p.Origin, _ = f.Text()
		case headerShort:
			p.ShortStamp = true
		case headerText:
			p.TextStamp = true
		}
	})
	return vhost, p, nil
}

// readShorts decodes one AMQP short string from b into each element of to, and returns the
// remaining bytes.
func readShorts(b []byte, to ...*string) ([]byte, error) {
	for _, s := range to {
		if len(b) < 1 || len(b) < 1+int(b[0]) {
			return nil, errBadPayload
		}
		*s = string(b[1 : 1+int(b[0])])
		b = b[1+int(b[0]):]
	}
	return b, nil
}

// payloadAck is the first byte of an encoded acknowledgement in the commit log.
const payloadAck = 2

// EncodeAck encodes an acknowledgement for the commit log. The fields are, in order: version,
// virtual host, queue, last delivery tag, and number of messages. An acknowledgement of zero
// messages has a special meaning; see [EncodePresenceEntry].
func EncodeAck(vhost, queue string, last uint64, messages int) []byte {
	out := wire.AppendShort([]byte{payloadAck}, vhost)
	out = wire.AppendShort(out, queue)
	out = binary.BigEndian.AppendUint64(out, last)
	return binary.BigEndian.AppendUint32(out, uint32(messages))
}

// IsAck reports whether a commit log payload encodes an acknowledgement.
func IsAck(payload []byte) bool { return len(payload) > 0 && payload[0] == payloadAck }

// EncodePresenceEntry encodes a presence entry for the commit log. The entry names the presence
// queue of the connection that sent the idempotent messages that follow it in the log. A sidecar
// checks that queue to tell whether the connection is still open.
//
// The entry has the format of an acknowledgement of zero messages. unverified maps the commit IDs
// of those messages to the publish permissions that the worker's user isn't yet known to have.
func EncodePresenceEntry(vhost, queue string, unverified map[string]string) []byte {
	out := EncodeAck(vhost, queue, 0, 0)
	for id, permission := range unverified {
		out = wire.AppendShort(wire.AppendShort(out, id), permission)
	}
	return out
}

// DecodePresenceEntry decodes the output of [EncodePresenceEntry]. ok is false if the payload is an
// ordinary acknowledgement or is malformed.
func DecodePresenceEntry(payload []byte) (vhost, queue string, unverified map[string]string, ok bool) {
	rest, err := readShorts(payload[1:], &vhost, &queue)
	if err != nil || len(rest) < 12 || binary.BigEndian.Uint32(rest[8:]) != 0 {
		return "", "", nil, false
	}
	unverified = make(map[string]string)
	for rest = rest[12:]; len(rest) > 0; {
		var id, permission string
		if rest, err = readShorts(rest, &id, &permission); err != nil {
			return "", "", nil, false
		}
		unverified[id] = permission
	}
	return vhost, queue, unverified, true
}
