package deadletters

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// maxText is the length in bytes to which client-supplied strings, such as message IDs and task
// names, are truncated.
const maxText = 255

// Message describes a dead-lettered message. It doesn't include the body.
type Message struct {
	// Name is a hash of the message's body and properties, so only identical messages have the same
	// name.
	Name string `json:"letter"`
	// DiedAt, DiedIn and Reason say when, from which queue and why the message was dead-lettered,
	// according to its x-death header. They may be empty if a worker published the message to the
	// dead-letter queue itself.
	DiedAt leaseclient.StoreTime `json:"died_at,omitzero"`
	DiedIn string                `json:"died_in,omitempty"`
	Reason string                `json:"reason,omitempty"`
	Bytes  int                   `json:"bytes"`
	Kind   string                `json:"kind,omitempty"`
	// MessageID is the Celery task ID, or the AMQP message_id property for any other job.
	MessageID string `json:"message_id,omitempty"`
	// Digest is the job's digest, recomputed from the message. It equals the digest that the
	// sidecar computed for the job, unless the broker has changed a header.
	Digest string `json:"digest,omitempty"`
	// IsExpired is set for a Celery task whose expiry time has passed, which a worker would
	// discard.
	IsExpired bool `json:"task_expired,omitempty"`
	// Key, Title and LatestFailure come from the job's latest failed attempt in the failure
	// journal.
	Key           string `json:"key,omitempty"`
	Title         string `json:"title,omitempty"`
	LatestFailure string `json:"latest_failure,omitempty"`

	// position is the message's index in the order in which the scan received it.
	position int
	// otherDigest is an alternative to Digest. It applies if the producer encoded large integers
	// with the AMQP field type 'L', which RabbitMQ changes to 'l' when it re-encodes the headers.
	otherDigest string
	// contentDigest is the same for the messages of identical jobs, regardless of when they were
	// dead-lettered.
	contentDigest string
	// isUnreadable is set if the message's properties can't be parsed.
	isUnreadable bool
	// expiredOrOverflowed is set if the job was dead-lettered by a TTL or a queue length limit, so
	// it may never have run.
	expiredOrOverflowed bool
	// mayBeRepublished is set if the x-death header records only expirations in queues other than
	// the job queue. The message may still belong to the job queue, because a worker may have
	// published it to the dead-letter queue itself; see republished.go.
	mayBeRepublished bool
	// deadLetteredOnce is set if the job was dead-lettered exactly once, so the x-death header has the
	// routing key of its last attempt. deadLetteredAgain is set if the job was dead-lettered repeatedly
	// from the same queue for the same reason. DiedAt is then the first time that this happened.
	deadLetteredOnce, deadLetteredAgain bool
}

// label identifies the message in command output and audit events, by its name and its ID if it has
// one.
func (msg Message) label() string {
	if msg.MessageID == "" {
		return "letter " + msg.Name
	}
	return fmt.Sprintf("letter %s (id %s)", msg.Name, msg.MessageID)
}

// messageDigester builds the [Message] for a delivery. The body is streamed to it through Write,
// and is hashed but not stored.
type messageDigester struct {
	// properties is nil if the message's properties can't be parsed.
	properties *wire.Properties
	// queue is the job queue that the operator passed to the command.
	queue   string
	deaths  deaths
	size    int
	bodySum hash.Hash
	// digests computes [Message.Digest] and [Message.otherDigest], in that order. It has fewer than
	// two entries if the message lacks those digests.
	digests []dispatch.Digest
}

func newMessageDigester(properties *wire.Properties, queue string) *messageDigester {
	m := &messageDigester{properties: properties, queue: queue, bodySum: sha256.New()}
	if properties == nil {
		return m
	}
	m.deaths = deathsOf(properties)
	own := m.deaths.owningDeath(queue)
	hasLostCC := len(own.keys) > 1 && !hasHeader(properties, "CC") // RabbitMQ 3 removes the CC header
	if own.queue == "" || hasLostCC {
		return m
	}
	job := policy.Delivery{Queue: own.queue, Exchange: own.exchange, RoutingKey: own.routingKey()}
	job.MessageID, _ = properties.MessageID()
	m.digests = append(m.digests, dispatch.NewDigest(job, properties))
	// A digest includes the AMQP type of each integer, and that can't change because sidecars of
	// all versions must agree on it. RabbitMQ may have changed the type 'L' to 'l' since the
	// sidecar saw the job, so compute a second digest with 'L' restored.
	if original := properties.WithCapitalLongs(); original != nil {
		m.digests = append(m.digests, dispatch.NewDigest(job, original))
	}
	return m
}

// Write hashes the next chunk of the message body. It never returns an error.
func (m *messageDigester) Write(part []byte) (int, error) {
	m.size += len(part)
	for i := range m.digests {
		_, _ = m.digests[i].Write(part)
	}
	return m.bodySum.Write(part)
}

// name returns [Message.Name]: a hash of the body and properties, excluding the headers that change
// on every delivery. If the properties can't be parsed, only the body is hashed.
func (m *messageDigester) name() string {
	if m.properties == nil {
		return hex.EncodeToString(m.bodySum.Sum(nil)[:8])
	}
	// RabbitMQ rewrites these headers on every delivery, so they differ between scans.
	ofDelivery := []string{"x-delivery-count", "x-acquired-count", "x-opt-rabbitmq-sent-time"}
	return m.sumWithout(func(header string) bool { return slices.Contains(ofDelivery, header) })
}

// sumWithout hashes the body and properties, excluding the headers for which isLeftOut returns
// true. The order of the headers doesn't affect the result.
func (m *messageDigester) sumWithout(isLeftOut func(header string) bool) string {
	// Add the body's hash as an extra header. This also ensures that every message has a header
	// table, so the hash stays the same if a redelivery adds one.
	headers := [][]byte{wire.AppendTextField(nil, "", string(m.bodySum.Sum(nil)))}
	m.properties.Headers(func(f wire.Field) {
		if !isLeftOut(f.Key) {
			headers = append(headers, f.Raw)
		}
	})
	slices.SortFunc(headers, bytes.Compare)
	sum := sha256.Sum256(m.properties.Rewrite(func(string) bool { return true }, slices.Concat(headers...), ""))
	return hex.EncodeToString(sum[:8])
}

// describe returns the message's description, except for its position. Call it after the whole body
// has been written.
func (m *messageDigester) describe(now time.Time) Message {
	if m.properties == nil {
		return Message{Name: m.name(), Bytes: m.size, isUnreadable: true}
	}
	header := headersOf(m.properties)
	task, _ := celery.TaskOf(header)
	messageType, _ := m.properties.Type()
	messageID, _ := m.properties.MessageID()
	latest, own := m.deaths.latest(), m.deaths.owningDeath(m.queue)
	msg := Message{
		Name:                m.name(),
		DiedAt:              latest.at,
		DiedIn:              truncate(own.queue),
		Reason:              truncate(latest.reason),
		Bytes:               m.size,
		Kind:                truncate(cmp.Or(task.Name, messageType, header("type"))),
		MessageID:           truncate(cmp.Or(task.ID, messageID)),
		IsExpired:           celery.HasExpired(header, now),
		contentDigest:       truncate(own.exchange) + " " + truncate(own.routingKey()) + " " + m.sumWithout(isAttemptHeader),
		expiredOrOverflowed: own.reason == "expired" || own.reason == "maxlen",
		mayBeRepublished:    own.reason == "expired" && own.queue != m.queue && own.queue != "",
		deadLetteredOnce:    len(m.deaths) == 1 && latest.count == 1,
		deadLetteredAgain:   latest.count > 1,
	}
	if len(m.digests) > 0 {
		msg.Digest = m.digests[0].String()
	}
	if len(m.digests) > 1 {
		msg.otherDigest = m.digests[1].String()
	}
	return msg
}

// truncate returns the first [maxText] bytes of text. It copies them, so that a [Message] doesn't
// keep a long header in memory.
func truncate(text string) string { return strings.Clone(text[:min(len(text), maxText)]) }

func hasHeader(p *wire.Properties, name string) (has bool) {
	p.Headers(func(f wire.Field) { has = has || f.Key == name })
	return has
}

// headersOf returns a function that looks up the string value of a header by name. If a name occurs
// more than once, the first header wins.
func headersOf(p *wire.Properties) func(name string) string {
	texts := map[string]string{}
	p.Headers(func(f wire.Field) {
		if _, isKnown := texts[f.Key]; !isKnown {
			texts[f.Key], _ = f.Text()
		}
	})
	return func(name string) string { return texts[name] }
}

// death is one entry of the x-death header. RabbitMQ keeps one entry per queue and reason, with the
// time, exchange and routing keys of the first time that the message was dead-lettered that way.
type death struct {
	queue, reason string
	// exchange is the one that the sidecar shows for the job; see [dispatch.FirstExchange].
	exchange string
	at       leaseclient.StoreTime
	count    int64
	// keys lists the message's routing key, followed by the keys from its CC header.
	keys []string
}

func (d death) routingKey() string {
	if len(d.keys) == 0 {
		return ""
	}
	return d.keys[0]
}

// deaths holds the entries of an x-death header, most recent first.
type deaths []death

func deathsOf(p *wire.Properties) (all deaths) {
	p.Headers(func(f wire.Field) {
		if f.Key == "x-death" && all == nil {
			for _, entry := range f.Tables() {
				d := parseDeath(entry)
				d.exchange = dispatch.FirstExchange(policy.Delivery{Queue: d.queue, Exchange: d.exchange, Header: dispatch.Headers(p)})
				all = append(all, d)
			}
		}
	})
	return all
}

// parseDeath parses one x-death entry. It ignores malformed fields, because a producer can put
// anything in that header.
func parseDeath(entry map[string]wire.Field) (d death) {
	d.queue, _ = entry["queue"].Text()
	d.reason, _ = entry["reason"].Text()
	d.exchange, _ = entry["exchange"].Text()
	d.count, _ = entry["count"].Integer()
	d.keys, _ = entry["routing-keys"].Texts()
	const year2106 = 1 << 32
	if at := entry["time"]; at.Type == 'T' && binary.BigEndian.Uint64(at.Value) < year2106 {
		d.at = leaseclient.StoreTime(binary.BigEndian.Uint64(at.Value) * 1000)
	}
	return d
}

// latest returns the most recent x-death entry, or the zero value if there are none.
func (all deaths) latest() death {
	if len(all) == 0 {
		return death{}
	}
	return all[0]
}

// owningDeath returns the x-death entry that identifies the queue to which the job belongs. It
// normally skips entries whose reason is "expired", because jobs also expire in delay queues that
// they only pass through, and returns the most recent of the others.
//
// If the most recent entry of all names the given queue, owningDeath returns that entry regardless
// of its reason. It does the same if every entry is an expiration.
func (all deaths) owningDeath(queue string) death {
	i := slices.IndexFunc(all, func(d death) bool { return d.reason != "expired" })
	if i < 0 || all[0].queue == queue {
		return all.latest()
	}
	return all[i]
}
