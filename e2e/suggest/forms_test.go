package suggest

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"

	"github.com/rabbitmq/amqp091-go"
)

// object is a JSON object.
type object map[string]json.RawMessage

func encode[T any](v T) json.RawMessage {
	raw, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return raw
}

// uuid returns the same random-looking id for the same arguments.
func (a *application) uuid(kind string, n int) string {
	h := sha256.Sum256(fmt.Append(nil, a.seed, kind, n))
	return fmt.Sprintf("%x-%x-%x-%x-%x", h[:4], h[4:6], h[6:8], h[8:10], h[10:16])
}

// key returns the id of a job's target as text, and as JSON.
func (a *application) key(j job) (string, json.RawMessage) {
	var text string
	switch a.ids {
	case smallIDs:
		text = fmt.Sprint(j.Target)
	case longIDs:
		text = fmt.Sprint(1412300000000000000 + j.Target)
	case negativeIDs:
		text = fmt.Sprint(-7412300000000000000 - j.Target)
	case wordIDs:
		text = fmt.Sprint([]string{"order", "cart"}[j.Target/10%2], "-", j.Target)
	case uuids:
		text = a.uuid("target", j.Target)
	case urls:
		text = fmt.Sprint("https://example.com/Pages/", j.Target, "?q=a b")
	}
	if json.Valid([]byte(text)) {
		return text, json.RawMessage(text)
	}
	return text, encode(text)
}

func customer(j job) string { return fmt.Sprint("c", j.Target%3) }

// message returns a job as the application's producer sends it. The property AppId tells the test's worker which job it is.
// The sidecar cannot read that property.
func (a *application) message(j job) amqp091.Publishing {
	text, target := a.key(j)
	id := a.uuid("job", j.Number)
	m := amqp091.Publishing{AppId: string(encode(j)), DeliveryMode: amqp091.Persistent}
	if a.seed%4 < 2 {
		m.MessageId = id
	}
	body := object{"id": encode(id), "tenant_id": encode("acme"), "attempt": encode(1), "number": encode(j.Number)}
	payload := object{"order": target, "customer_id": encode(customer(j))}
	if a.kinds != noKinds {
		return a.withKind(j, m, body)
	}
	if a.lacksKey(j) {
		return a.withoutKey(j, m)
	}
	if j.Periodic {
		m.Body = encode(object{"id": encode(id), "task": encode("sweep")})
		return m
	}
	if a.twoKinds && j.Number%2 == 0 && a.envelope != serialized {
		body["refund"] = encode(payload)
		m.Body = encode(body)
		return m
	}
	switch a.envelope {
	case flat:
		body["order"], body["customer_id"] = payload["order"], payload["customer_id"]
	case nested:
		body["data"] = encode(payload)
	case arguments:
		body["args"] = encode([]json.RawMessage{payload["customer_id"], target})
	case binary:
		m.Headers, m.Body = amqp091.Table{"x-order": text, "x-attempt": int32(1)}, fmt.Append([]byte{0x80, 4}, text, id)
		return m
	case serialized, serializedToo:
		command := fmt.Sprintf(`O:5:"Count":1:{s:5:"order";s:%d:"%s";}`, len(text), text)
		body = object{"uuid": encode(a.uuid("envelope", j.Number)), "id": encode(id), "data": encode(object{"command": encode(command)})}
		if a.envelope == serializedToo {
			body["target"] = target
		}
	}
	m.Body = encode(body)
	return m
}

// keys returns the flags with which a user names the key of a service.
func (a *application) keys(service string) []string {
	if service == prices {
		return []string{"--key=order_id"}
	}
	key, special := map[envelope]string{arguments: "body.args.1", binary: "x-order", serializedToo: "target"}[a.envelope]
	var flags []string
	if a.kinds != noKinds {
		flags = a.keysOfKinds()
	} else if special {
		flags = append(flags, "--key="+key)
	}
	if !special || a.twoKinds {
		flags = append(flags, "--key=order")
	}
	if a.call == secondQueue && a.namesKey {
		flags = append(flags, a.keys(prices)...)
	}
	return flags
}

// document returns the id and the fields of the document that a job writes.
func (a *application) document(j job) (id string, fields object) {
	text, target := a.key(j)
	fields = object{"tenant_id": encode("acme"), "version": encode(1)}
	if a.storesJobID {
		fields["last_job"] = encode(a.uuid("job", j.Number))
	}
	if a.storesCustomer {
		fields["customer_id"] = encode(customer(j))
	}
	switch a.naming {
	case byTarget:
		id = text
	case byPrefix:
		id = "order:" + text
	case byField:
		id, fields["order"] = a.uuid("document", j.Target), target
	case perJob:
		id, fields["order"] = a.uuid("result", j.Number), target
	case deepInID:
		id = "shop:order:" + text + ":state"
	case anonymous:
		id = a.uuid("document", j.Target)
	}
	return id, fields
}

// commonDocument returns the id and the fields of the document that jobs of several targets write.
func (a *application) commonDocument(j job) (id string, fields object) {
	switch _, target := a.key(j); a.common {
	case lastTarget:
		return "progress", object{"order": target}
	case daily:
		return fmt.Sprint("stats:2030-01-0", j.Day), object{}
	case perCustomer:
		return "customer:" + customer(j), object{}
	default:
		return "progress", object{"position": encode(j.Number)}
	}
}

// shardSuffix ends the name of the database or the queue of a job.
func (a *application) shardSuffix(shard int) string {
	if a.names == namedDatabases || a.names == namedQueues {
		return "_" + []string{"north", "south", "east", "west"}[shard]
	}
	return fmt.Sprint("-", 9+shard)
}

// database returns the last part of the name of a job's database.
func (a *application) database(j job) string {
	if a.names == numberedDatabases || a.names == namedDatabases {
		return "shop" + a.shardSuffix(j.Shard)
	}
	return "shop"
}

// queue returns the last part of the name of a job's queue.
func (a *application) queue(j job) string {
	switch {
	case j.Follows && a.followUp == nextStep:
		return "next"
	case a.names == numberedQueues || a.names == namedQueues:
		return "jobs" + a.shardSuffix(j.Shard)
	case a.names == idleQueue && j.Shard == seenShards:
		return "urgent"
	}
	return "jobs"
}

// next returns the follow-up job of a job, if it has one.
func (a *application) next(j job) (job, bool) {
	next := j
	next.Number, next.Follows = j.Number+100, true
	if a.followUp == newTarget {
		next.Target += 100
	}
	return next, a.followUp != noFollowUp && !j.Follows && !j.Periodic && !j.OfUser && j.Unseen == ""
}
