package suggest

import (
	"encoding/json"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// kindOf returns the name of a job's kind, its arguments, and the target of its lease.
func (a *application) kindOf(j job) (name string, arguments []json.RawMessage, target string) {
	text, id := a.key(j)
	switch {
	case j.Unseen == newKind:
		return "shop.refund", nil, ""
	case j.Unseen == byKeyword:
		return "shop.ship", nil, "order:" + text
	case j.Periodic:
		return "shop.sweep", nil, "shop.sweep"
	case j.OfUser:
		return "shop.welcome", []json.RawMessage{id}, "user:" + text
	case j.Number%2 == 0:
		return "shop.invoice", []json.RawMessage{encode(customer(j)), id}, "order:" + text
	}
	return "shop.ship", []json.RawMessage{id, encode(customer(j))}, "order:" + text
}

// withKind completes the message of a job that names its kind.
func (a *application) withKind(j job, m amqp091.Publishing, body object) amqp091.Publishing {
	name, arguments, _ := a.kindOf(j)
	if a.celery {
		m.Headers = amqp091.Table{"task": name, "id": a.uuid("job", j.Number)}
		m.Body = encode([]json.RawMessage{encode(arguments), encode(a.keywordsOf(j))})
		return m
	}
	body["args"], body["kwargs"] = encode(arguments), encode(a.keywordsOf(j))
	switch a.kinds {
	case inHeader:
		m.Headers = amqp091.Table{"task": name}
	case inType:
		m.Type = name
	default:
		body["kind"] = encode(name)
	}
	m.Body = encode(body)
	return m
}

// keysOfKinds returns the flags with which a user names the key of each kind.
func (a *application) keysOfKinds() []string {
	var flags []string
	arguments := "body.args"
	if a.celery {
		flags, arguments = []string{"--key=ship=order:body.1.order"}, "body.0"
	}
	flags = append(flags, "--key=ship=order:"+arguments+".0", "--key=invoice=order:"+arguments+".1")
	if !a.batches() {
		flags = append(flags, "--key=welcome=user:"+arguments+".0")
	}
	if a.periodic {
		flags = append(flags, "--key=sweep")
	}
	return flags
}

// leaseKey returns the target that the lease of a job must have.
func (a *application) leaseKey(j job) string {
	text, _ := a.key(j)
	if a.kinds != noKinds {
		_, _, text = a.kindOf(j)
	}
	return leaseclient.ComponentOf(text)
}

// checkLeaseOfKind requires that a job that names its kind has the lease of its own key, if it has any.
func (k *worker) checkLeaseOfKind(j job, d amqp091.Delivery) {
	if id, ok := d.Headers["x-fencerider-job-lease"].(string); ok && k.kinds != noKinds {
		assert.Equal(k.t, k.leaseKey(j), k.w.Inspect(id).Identity.TargetID, "the lease of job %d", j.Number)
	}
}
