package doctor

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strings"

	"github.com/starintel/fencerider/couch/client"
)

// hasDeadLetters reports whether a queue passes its rejected jobs on. The default exchange has no name, and needs a routing key.
func (q queue) hasDeadLetters() bool {
	return cmp.Or(q.Policy.DeadLetter, q.Arguments.DeadLetter, q.Policy.DeadLetterKey, q.Arguments.DeadLetterKey) != ""
}

// deadLetters warns of each queue with leases that drops a rejected job. jobQueues says why the queues cannot be seen.
func deadLetters(ctx context.Context, o Options) (out []Finding) {
	if o.AMQP == nil || o.Management == nil || !o.Policy.FencesAcks() {
		return nil
	}
	management := client.New(o.Management, client.Options{TLS: o.AMQPTLS})
	defer management.Close()
	var queues []queue
	host := cmp.Or(strings.TrimPrefix(o.AMQP.Path, "/"), "/")
	status, err := statusOf(management.GetJSON(ctx, "/api/queues/"+url.PathEscape(host), &queues))
	if err != nil || status != http.StatusOK {
		return nil
	}
	for _, q := range queues {
		// A rule with a wildcard also matches the queue of dead letters. A stream keeps a rejected job.
		needsThem := o.Policy.OnDelivery(q.Name) && !strings.HasSuffix(q.Name, ".dead") && q.Type != "stream"
		if needsThem && !q.hasDeadLetters() {
			out = append(out, bad("rabbitmq: dead letters: "+q.Name, Warning,
				"the queue has no dead-letter exchange, so a job that a wrong policy refuses cannot be sent again",
				"run deploy/rabbitmq/dead-letters.sh keep for this queue, and let the worker reject such a job: docs/dead-letters.md"))
		}
	}
	return out
}
