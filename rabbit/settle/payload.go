package settle

import (
	"encoding/binary"
	"errors"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/wire"
)

// payloadVersion is the first octet of a message's encoding in the commit log.
const payloadVersion = 1

// headerPresence names the presence queue of the connection that a message is sent on. It appears
// only in the commit log. It has the stamp's prefix, so that every version of the sidecar removes
// it before publishing.
const headerPresence = fence.HeaderPrefix + "presence"

// headerPermission names a publish permission that a message needs, and that the worker's user is not
// yet known to have. It appears only in the commit log.
const headerPermission = fence.HeaderPrefix + "right"

// headerShort means that a message gets the short stamp. It appears only in the commit log.
const headerShort = fence.HeaderPrefix + "short"

// headerText means that all headers of a message's stamp are strings. It appears only in the commit
// log.
const headerText = fence.HeaderPrefix + "text"

// headerLoggedOrigin has [Message.Origin]. It appears only in the commit log. A worker may have copied [fence.HeaderOrigin] from a
// job into another message, so that name cannot be used.
const headerLoggedOrigin = fence.HeaderPrefix + "carries"

// EncodePayload writes a message as the log carries it, without its stamp: version, mandatory,
// virtual host, exchange, routing key, length of the properties, the properties, the body. The
// message's [Metadata] are encoded as headers.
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

// PayloadSize is the length of a message's encoding in the commit log, without its notes.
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

// readShorts reads short strings, and returns the remaining bytes.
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

// payloadAck is the first octet of an acknowledgement's encoding in the commit log.
const payloadAck = 2

// EncodeAck encodes an acknowledgement for the log: version, virtual host, queue, the last tag, and
// the number of messages. An entry with zero messages names a presence queue; see [EncodePresenceEntry].
func EncodeAck(vhost, queue string, last uint64, messages int) []byte {
	out := wire.AppendShort([]byte{payloadAck}, vhost)
	out = wire.AppendShort(out, queue)
	out = binary.BigEndian.AppendUint64(out, last)
	return binary.BigEndian.AppendUint32(out, uint32(messages))
}

// IsAck reports whether a log entry is an acknowledgement.
func IsAck(payload []byte) bool { return len(payload) > 0 && payload[0] == payloadAck }

// EncodePresenceEntry encodes a presence entry: an acknowledgement of zero messages, which names the
// presence queue of the repeatable messages behind it. unproved maps their commit ids to the
// permissions that are not verified yet.
func EncodePresenceEntry(vhost, queue string, unverified map[string]string) []byte {
	out := EncodeAck(vhost, queue, 0, 0)
	for id, permission := range unverified {
		out = wire.AppendShort(wire.AppendShort(out, id), permission)
	}
	return out
}

// DecodePresenceEntry decodes a presence entry from [EncodePresenceEntry]. ok is false for every other
// acknowledgement.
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
