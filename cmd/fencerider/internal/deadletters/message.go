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

// maxText bounds the texts that a worker chooses.
const maxText = 255

// Message describes a dead letter without its body.
type Message struct {
	// Name is a digest of the body and the properties. Only equal letters share it.
	Name string `json:"letter"`
	// DiedAt, DiedIn and Reason are from the header x-death. A job that a worker has published may have none of them.
	DiedAt leaseclient.StoreTime `json:"died_at,omitzero"`
	DiedIn string                `json:"died_in,omitempty"`
	Reason string                `json:"reason,omitempty"`
	Bytes  int                   `json:"bytes"`
	Kind   string                `json:"kind,omitempty"`
	// MessageID is the id of a Celery task, or else the job's message_id.
	MessageID string `json:"message_id,omitempty"`
	// Digest is the one that a sidecar has computed for the job, unless the broker has changed a header.
	Digest string `json:"digest,omitempty"`
	// IsExpired is set for a Celery task that a worker would discard.
	IsExpired bool `json:"task_expired,omitempty"`
	// Key, Title and LatestFailure are from the job's latest failed run.
	Key           string `json:"key,omitempty"`
	Title         string `json:"title,omitempty"`
	LatestFailure string `json:"latest_failure,omitempty"`

	// position is the index of the letter in its scan.
	position int
	// otherDigest is the job's digest if its producer wrote large numbers with the type L.
	otherDigest string
	// contentDigest is equal for the letters of equal jobs, whenever they have died.
	contentDigest string
	// isUnreadable is set if the properties cannot be read.
	isUnreadable bool
	// expiredOrOverflowed is set if the job has only expired or overflowed, so it may never have run.
	expiredOrOverflowed bool
	// mayBeRepublished is set if the job has only expired, in other queues; see republished.go.
	mayBeRepublished bool
	// diedOnce is set if the job's last run had the routing key in x-death. diedAgain means that DiedAt is the first of several deaths.
	diedOnce, diedAgain bool
}

// label names a letter in a sentence.
func (msg Message) label() string {
	if msg.MessageID == "" {
		return "letter " + msg.Name
	}
	return fmt.Sprintf("letter %s (id %s)", msg.Name, msg.MessageID)
}

// messageDigester describes a dead-lettered message without keeping its body, which is written to it.
type messageDigester struct {
	// properties is nil if they cannot be read.
	properties *wire.Properties
	// queue is the job queue that the operator has named.
	queue   string
	deaths  deaths
	size    int
	bodySum hash.Hash
	// digests has [Message.Digest] and then [Message.otherDigest], as far as the message has them.
	digests []dispatch.Digest
}

func newMessageDigester(properties *wire.Properties, queue string) *messageDigester {
	m := &messageDigester{properties: properties, queue: queue, bodySum: sha256.New()}
	if properties == nil {
		return m
	}
	m.deaths = deathsOf(properties)
	own := m.deaths.owningDeath(queue)
	hasLostCC := len(own.keys) > 1 && !hasHeader(properties, "CC") // as on RabbitMQ 3
	if own.queue == "" || hasLostCC {
		return m
	}
	job := policy.Delivery{Queue: own.queue, Exchange: own.exchange, RoutingKey: own.routingKey()}
	job.MessageID, _ = properties.MessageID()
	m.digests = append(m.digests, dispatch.NewDigest(job, properties))
	// Sidecars of all versions must agree on a job's digest, so they hash a number's type as it is.
	if original := properties.WithCapitalLongs(); original != nil {
		m.digests = append(m.digests, dispatch.NewDigest(job, original))
	}
	return m
}

// Write takes the next part of the body, and never fails.
func (m *messageDigester) Write(part []byte) (int, error) {
	m.size += len(part)
	for i := range m.digests {
		_, _ = m.digests[i].Write(part)
	}
	return m.bodySum.Write(part)
}

// name returns a digest of all that a scan does not change, or of the body alone if the properties
// cannot be read.
func (m *messageDigester) name() string {
	if m.properties == nil {
		return hex.EncodeToString(m.bodySum.Sum(nil)[:8])
	}
	// RabbitMQ sets these headers at each delivery.
	ofDelivery := []string{"x-delivery-count", "x-acquired-count", "x-opt-rabbitmq-sent-time"}
	return m.sumWithout(func(header string) bool { return slices.Contains(ofDelivery, header) })
}

// sumWithout returns a digest of the body and the properties, without some headers. The order of the others does not count.
func (m *messageDigester) sumWithout(isLeftOut func(header string) bool) string {
	// The first field also gives each message a table of headers, as a delivery may.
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

// describe returns the letter without its place, once the whole body is written.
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
		diedOnce:            len(m.deaths) == 1 && latest.count == 1,
		diedAgain:           latest.count > 1,
	}
	if len(m.digests) > 0 {
		msg.Digest = m.digests[0].String()
	}
	if len(m.digests) > 1 {
		msg.otherDigest = m.digests[1].String()
	}
	return msg
}

// truncate copies the beginning of a text, so that a letter doesn't keep a long header in memory.
func truncate(text string) string { return strings.Clone(text[:min(len(text), maxText)]) }

func hasHeader(p *wire.Properties, name string) (has bool) {
	p.Headers(func(f wire.Field) { has = has || f.Key == name })
	return has
}

// headersOf returns a function that looks up the text of a header. Of several headers with one name it takes the first.
func headersOf(p *wire.Properties) func(name string) string {
	texts := map[string]string{}
	p.Headers(func(f wire.Field) {
		if _, isKnown := texts[f.Key]; !isKnown {
			texts[f.Key], _ = f.Text()
		}
	})
	return func(name string) string { return texts[name] }
}

// death is an entry of the header x-death. RabbitMQ keeps one for each queue and reason, with the time and the route of the first such death.
type death struct {
	queue, reason string
	exchange      string
	at            leaseclient.StoreTime
	count         int64
	// keys has the routing key, and then the keys of the header CC.
	keys []string
}

func (d death) routingKey() string {
	if len(d.keys) == 0 {
		return ""
	}
	return d.keys[0]
}

// deaths has the latest death first.
type deaths []death

func deathsOf(p *wire.Properties) (all deaths) {
	p.Headers(func(f wire.Field) {
		if f.Key == "x-death" && all == nil {
			for _, entry := range f.Tables() {
				all = append(all, parseDeath(entry))
			}
		}
	})
	return all
}

// parseDeath leaves out what it cannot read. A producer can write anything into x-death.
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

// latest is zero if there is no death.
func (all deaths) latest() death {
	if len(all) == 0 {
		return death{}
	}
	return all[0]
}

// owningDeath returns the death that says to which queue a job belongs. That is its latest failure, since a job also expires in a
// queue for delays. A job that has last expired in the given queue belongs to that one.
func (all deaths) owningDeath(queue string) death {
	i := slices.IndexFunc(all, func(d death) bool { return d.reason != "expired" })
	if i < 0 || all[0].queue == queue {
		return all.latest()
	}
	return all[i]
}
