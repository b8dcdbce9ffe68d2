package deadletters

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// keysHeader lists the routing keys of a job that was resent with some of them in BCC. RabbitMQ
	// routes a dead letter by those keys, but doesn't record them for the next resend.
	keysHeader = "x-resend-routing-keys"
	// maxKeyBytes is the longest routing key of AMQP.
	maxKeyBytes = 255
	// maxKnownNames bounds the routing keys for which a router remembers whether they name a queue.
	maxKnownNames = 10_000
)

// route is how a job should arrive in its queue.
type route struct {
	// keys has the routing key that the worker sees, and then those that only a dead-letter exchange
	// sees.
	keys []string
	// mayNeedKeys is set if RabbitMQ may delete the job at its next failure unless it has these keys.
	mayNeedKeys bool
	// needsDefaultExchange is set if the worker publishes retries to the exchange of the delivery.
	needsDefaultExchange bool
	// exchange and originalKeys are what the job was published with. exchange is empty if it is
	// unknown, the default exchange, or the fanout exchange of an earlier resend.
	exchange     string
	originalKeys []string
}

// routeOf returns the route on which a job last reached its queue. If that is unknown, the routing
// key is the name of the queue.
func routeOf(j *job, queue string) route {
	all := deathsOf(j.properties)
	own := all.owningDeath(queue)
	keys := own.keys
	j.properties.Headers(func(f wire.Field) {
		if f.Key != keysHeader || len(keys) == 0 {
			return
		}
		if earlier, _ := f.Texts(); len(earlier) > 0 && earlier[0] == keys[0] {
			keys = earlier
		}
	})
	switch {
	case len(keys) == 0, slices.ContainsFunc(keys, func(key string) bool { return len(key) > maxKeyBytes }):
		return route{keys: []string{queue}}
	case own.queue != queue && (keys[0] == own.queue || own.reason == "expired" && keys[0] != j.RoutingKey):
		// This key only led to another queue, such as a delay queue, which then replaced it.
		return route{keys: []string{queue}}
	}

	wasKeyReplaced := len(all) == 1 && j.RoutingKey != keys[0]
	r := route{keys: keys[:1], mayNeedKeys: !wasKeyReplaced && j.Exchange != queue+".dead-letters"}
	if len(own.exchange) <= maxKeyBytes && !strings.HasPrefix(own.exchange, rabbitmq.ResendExchangePrefix) {
		r.exchange, r.originalKeys = own.exchange, keys
	}
	if r.mayNeedKeys {
		r.keys = keys
	}
	// Celery dispatches on a header, but publishes a retry on the route of the delivery. The fanout
	// exchange could be gone by then, and after the default exchange, Celery takes the key for the
	// name of a queue.
	if _, isTask := celery.TaskOf(headersOf(j.properties)); isTask {
		r = r.byQueueName(queue)
	}
	return r
}

// byQueueName returns the route for the default exchange. The worker sees the queue's name as the
// routing key, and the original keys remain only if a dead-letter exchange may need them.
func (r route) byQueueName(queue string) route {
	hidden := slices.DeleteFunc(slices.Clone(r.keys), func(key string) bool { return key == queue || !r.mayNeedKeys })
	r.keys, r.needsDefaultExchange = append([]string{queue}, hidden...), true
	return r
}

// address is where a job is published.
type address struct {
	exchange, key string
	// headers are encoded fields to add to the job.
	headers []byte
	// isOriginal is set if the exchange is the one to which the job was first published.
	isOriginal bool
}

// original returns the address to which a job was first published. Further keys are in CC again, so
// that a retry message with the job's headers takes the same route.
func (r route) original() address {
	a := address{exchange: r.exchange, key: r.originalKeys[0], isOriginal: true}
	if len(r.originalKeys) > 1 {
		a.headers = wire.AppendTextsField(nil, "CC", r.originalKeys[1:])
	}
	return a
}

func (r route) through(exchange string) address {
	a := address{exchange: exchange, key: r.keys[0]}
	if len(r.keys) > 1 {
		a.headers = wire.AppendTextsField(nil, keysHeader, r.keys)
		a.headers = wire.AppendTextsField(a.headers, "BCC", r.keys[1:])
	}
	return a
}

// topology answers a [router]'s questions that AMQP cannot answer. In doubt, those that begin
// with "may" answer true.
type topology struct {
	mayHaveQueue func(name string) bool
	// mayDeadLetterByKey is false if the job queue's rejected jobs are kept whatever their key is.
	mayDeadLetterByKey func() bool
	// reachesOnlyQueue is true if an exchange is certain to route some keys to the job queue alone.
	reachesOnlyQueue func(exchange string, keys []string) bool
	// mayRefuseKeys is set if the user may have topic permissions.
	mayRefuseKeys bool
}

// router finds the address that brings a job to one queue only, with its routing keys.
//
// Many workers publish a retry message to the exchange and key of the delivery. The router
// therefore prefers the job's original exchange, and then a fanout exchange that stays bound to the
// queue. If the user may use neither, it takes the default exchange with the queue's name as the
// key, because a retry message with any other key would reach no queue there. The original keys
// then go into BCC. The default exchange also delivers to every queue that is named like such a
// key, so the router first rules out those queues.
type router struct {
	conn     *connection
	queues   Queues
	topology topology
	// awaitConfirms waits for all confirms, which a request on the connection would discard.
	awaitConfirms func() error

	isDeclared, isBound, isForbidden bool
	// isQueue has the keys that were looked up.
	isQueue map[string]bool
	// isRefused has the original exchanges to which RabbitMQ has refused a publish.
	isRefused map[string]bool
}

// exchange returns the name of the fanout exchange. It is the same for every resend between two
// queues, so they share one exchange.
func (r *router) exchange() string {
	sum := sha256.Sum256([]byte(r.queues.Queue + "\x00" + r.queues.deadQueue()))
	return rabbitmq.ResendExchangePrefix + hex.EncodeToString(sum[:8])
}

// The results of [router.find] for a job that cannot keep its routing keys.
const (
	errKeyLost   knownError = "the job can be sent without its routing keys"
	errKeyNeeded knownError = "the job must not be sent without its routing keys"
)

// find returns the address for a route. With [errKeyLost], the address is valid, but the worker sees
// the queue's name in place of the routing key.
func (r *router) find(wanted route) (address, error) {
	queue := r.queues.Queue
	if wanted.exchange != "" && !r.isRefused[wanted.exchange] && r.topology.reachesOnlyQueue(wanted.exchange, wanted.originalKeys) {
		return wanted.original(), nil
	}
	direct := address{key: queue}
	if slices.Equal(wanted.keys, []string{queue}) {
		return direct, nil
	}
	if !wanted.needsDefaultExchange {
		if err := r.bindExchange(); err != nil || !r.isForbidden {
			return wanted.through(r.exchange()), err
		}
	}
	var keyLost error
	if wanted.keys[0] != queue {
		keyLost = errKeyLost
	}
	wanted = wanted.byQueueName(queue)
	for _, key := range wanted.keys[1:] {
		switch isTaken, err := r.mayReachOtherQueue(key); {
		case err != nil:
			return address{}, err
		case isTaken && r.topology.mayDeadLetterByKey():
			return address{}, errKeyNeeded
		case isTaken:
			return direct, keyLost
		}
	}
	return wanted.through(""), keyLost
}

// bindExchange creates the fanout exchange, or learns that the user may not.
func (r *router) bindExchange() error {
	if r.isBound || r.isForbidden {
		return nil
	}
	if err := r.awaitConfirms(); err != nil {
		return err
	}
	// Binding comes first, so that close never deletes the exchange of an earlier resend.
	bind := wire.AppendBind(nil, channel, r.queues.Queue, r.exchange())
	_, err := r.conn.tryCall(bind, wire.QueueBindOK)
	if closeCode(err) == amqp091.NotFound {
		_, err = r.conn.tryCall(wire.AppendFanoutExchange(nil, channel, r.exchange()), wire.ExchangeDeclareOK)
		if r.isDeclared = err == nil; r.isDeclared {
			_, err = r.conn.tryCall(bind, wire.QueueBindOK)
		}
	}
	r.isBound = err == nil
	// A limit on the number of exchanges is a failed precondition.
	if r.isForbidden = closeCode(err) == amqp091.AccessRefused || closeCode(err) == amqp091.PreconditionFailed; r.isForbidden {
		return nil
	}
	return err
}

// mayReachOtherQueue reports whether the default exchange may route a key to another destination.
func (r *router) mayReachOtherQueue(key string) (bool, error) {
	switch isQueue, isKnown := r.isQueue[key]; {
	case key == "":
		return false, nil
	case isKnown:
		return isQueue, nil
	case strings.HasPrefix(key, "amq.rabbitmq.reply-to"), strings.ContainsAny(key, "\r\n"):
		return true, nil // RabbitMQ would look up another name
	}
	if err := r.awaitConfirms(); err != nil {
		return false, err
	}
	isQueue := true
	switch _, err := r.conn.state(key); {
	case closeCode(err) == amqp091.NotFound && !closeReasonContains(err, "no queue"):
		// The queue exists, but its node is down.
	case closeCode(err) == amqp091.NotFound:
		isQueue = false
	case closeCode(err) == amqp091.AccessRefused:
		isQueue = r.topology.mayHaveQueue(key) // RabbitMQ 4.2 demands a permission for that name
	case err != nil && closeCode(err) != amqp091.ResourceLocked:
		return false, err
	}
	if len(r.isQueue) < maxKnownNames {
		r.isQueue[key] = isQueue
	}
	return isQueue, nil
}

// close deletes a new fanout exchange that could not be bound. A bound exchange stays for the retry
// messages of workers, and RabbitMQ deletes it together with the queue.
func (r *router) close() {
	if r.isDeclared && !r.isBound && r.conn.reopen() == nil {
		_, _ = r.conn.tryCall(wire.AppendDeleteExchange(nil, channel, r.exchange()), wire.ExchangeDeleteOK)
	}
}
