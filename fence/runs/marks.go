package runs

import (
	"bytes"
	"cmp"
	"encoding/json"
	"hash/maphash"
	"regexp"
	"slices"

	"github.com/starintel/fencerider/fence/policy"
)

// Headers that name the lease of a run. A worker may set the first one. Many frameworks keep the second one in a job's copy.
const (
	headerLease    = "x-fencerider-lease"
	headerJobLease = "x-fencerider-job-lease"
)

// Bounds of what is read of a body.
const (
	maxJSON   = 1 << 20
	maxFields = 256
)

// idField matches the names of fields that tell one job from another. A plain "id" is more often the target.
var idField = regexp.MustCompile(`(?i)^(uuid|(message|msg|job|task)[_-]?(uu)?id)$`)

// seed ends with the process, so that a mark tells nothing about a message.
var seed = maphash.MakeSeed()

// Message is a job, or a message of a worker. Nothing of its body is kept.
type Message struct {
	Exchange, RoutingKey              string
	ReplyTo, CorrelationID, MessageID string
	// Header reads the headers; nil means that there are none.
	Header func(name string) policy.Value
	Body   []byte
}

// mark is the keyed hash of something that a message shows.
type mark uint64

func markOf(kind, a, b string) mark { return mark(maphash.Comparable(seed, [3]string{kind, a, b})) }

func leaseMark(leaseID string) mark { return markOf("lease", leaseID, "") }

// Marks are what a message shows of its job. They are immutable.
type Marks struct {
	// body and lease are zero where the message has none.
	body, lease mark
	ids         []mark
	// first is the first byte of the body, which tells one serialization from another.
	first byte
	// fields are the names at the top of a JSON object, sorted.
	fields []mark
	// route is for the exchange and the routing key. answers is for the request that the message could answer, and
	// replies are for the answers that it asks for.
	route, answers mark
	replies        []mark
}

// MarksOf reads a message.
func MarksOf(m Message) *Marks {
	address := m.RoutingKey
	if m.Exchange != "" {
		address = m.Exchange + "/" + m.RoutingKey
	}
	k := &Marks{route: markOf("route", m.Exchange, m.RoutingKey), answers: markOf("reply", address, m.CorrelationID)}
	if len(m.Body) > 0 {
		k.body, k.first = mark(maphash.Bytes(seed, m.Body)), m.Body[0]
	}
	if m.Header != nil {
		if id := cmp.Or(m.Header(headerLease).Text, m.Header(headerJobLease).Text); id != "" {
			k.lease = leaseMark(id)
		}
	}
	k.addID("message_id", m.MessageID)
	k.addID("correlation_id", m.CorrelationID)
	k.readFields(m.Body)
	if m.ReplyTo != "" {
		k.replies = append(k.replies, markOf("reply", m.ReplyTo, m.CorrelationID))
		if m.MessageID != "" && m.MessageID != m.CorrelationID {
			k.replies = append(k.replies, markOf("reply", m.ReplyTo, m.MessageID))
		}
	}
	return k
}

func (k *Marks) addID(name, id string) {
	if id != "" {
		k.ids = append(k.ids, markOf("id", name, id))
	}
}

// readFields notes the names and the ids at the top of a JSON object.
func (k *Marks) readFields(body []byte) {
	var object map[string]json.RawMessage
	isObject := len(body) <= maxJSON && bytes.HasPrefix(bytes.TrimSpace(body), []byte("{")) && json.Unmarshal(body, &object) == nil
	if !isObject || len(object) > maxFields {
		return
	}
	for name, value := range object {
		k.fields = append(k.fields, markOf("field", name, ""))
		if text := string(bytes.Trim(value, `"`)); idField.MatchString(name) && text != "null" {
			k.addID("body."+name, text)
		}
	}
	slices.Sort(k.fields)
}

// hasFormOf reports whether a message's body begins like that of a job, and has every field of it.
func (k *Marks) hasFormOf(job *Marks) bool {
	if k.body == 0 || k.first != job.first {
		return false
	}
	for _, field := range job.fields {
		if _, found := slices.BinarySearch(k.fields, field); !found {
			return false
		}
	}
	return true
}

// sharesID reports whether a message has one of a job's ids.
func (k *Marks) sharesID(job *Marks) bool {
	return slices.ContainsFunc(k.ids, func(id mark) bool { return slices.Contains(job.ids, id) })
}
