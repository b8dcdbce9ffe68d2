package deadletters

import (
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// keysHeader is the header that lists all routing keys of a job that was resent with some of
	// them in BCC. RabbitMQ uses BCC keys when it dead-letters the job again, but omits them from
	// x-death, so the next resend reads them from this header. The value is a query string, because
	// some consumers accept only headers that are strings.
	keysHeader = "x-resend-routing-keys"
	// maxKeyBytes is the maximum length of an AMQP routing key.
	maxKeyBytes = 255
	// maxKnownNames limits the size of the caches of queue name lookups and of exchanges that have
	// accepted a publish.
	maxKnownNames = 10_000
	// maxBoundKeys is how many different routing keys one resend binds to the resend exchange. The
	// bindings stay in the broker for as long as the job queue does.
	maxBoundKeys = 1000
)

// route describes the exchange and routing keys with which a resent job should reach its queue.
type route struct {
	// keys lists the routing key that the worker sees, followed by any BCC keys, which matter only
	// to a dead-letter exchange.
	keys []string
	// mayNeedKeys is set if the dead-letter exchange may route by these keys. Without them,
	// RabbitMQ could drop the job the next time it is rejected.
	mayNeedKeys bool
	// needsDefaultExchange is set if the job must not be resent through the resend exchange that
	// [router] declares. That is the case for Celery tasks, because a Celery worker publishes a
	// retry to the exchange that delivered the task.
	needsDefaultExchange bool
	// exchange and originalKeys are the exchange and routing keys with which the job was originally
	// published. exchange is empty if the original exchange is unknown. It is also empty if the job
	// came through the default exchange.
	exchange     string
	originalKeys []string
	// isRepeatable is set if exchange took the job to the job queue by a single routing key. A retry
	// message with the exchange and key of that delivery would then take the same route.
	isRepeatable bool
}

// storedKeys returns the routing keys in a [keysHeader], or nil if it is malformed. Messages that
// v0.19.0 resent have an array in that header.
func storedKeys(header wire.Field) []string {
	if text, isText := header.Text(); isText {
		values, _ := url.ParseQuery(text)
		return values["key"]
	}
	keys, _ := header.Texts()
	return keys
}

// routeOf reconstructs from a job's headers the route by which it last reached its queue. If the
// headers don't show that route, the queue's name is used as the routing key.
func routeOf(j *job, queue string) route {
	all := deathsOf(j.properties)
	own := all.owningDeath(queue)
	keys := own.keys
	j.properties.Headers(func(f wire.Field) {
		if f.Key != keysHeader || len(keys) == 0 {
			return
		}
		if earlier := storedKeys(f); len(earlier) > 0 && earlier[0] == keys[0] {
			keys = earlier
		}
	})
	switch {
	case len(keys) == 0, slices.ContainsFunc(keys, func(key string) bool { return len(key) > maxKeyBytes }):
		return route{keys: []string{queue}}
	case own.queue != queue && (keys[0] == own.queue || own.reason == "expired" && keys[0] != j.RoutingKey):
		// The recorded routing key routed the job to another queue, such as a delay queue. That
		// queue replaced the routing key when it dead-lettered the job, so use the job queue's name
		// instead.
		return route{keys: []string{queue}}
	}

	wasKeyReplaced := len(all) == 1 && j.RoutingKey != keys[0]
	r := route{keys: keys[:1], mayNeedKeys: !wasKeyReplaced && j.Exchange != queue+".dead-letters"}
	isPrivate := strings.HasPrefix(own.exchange, wire.ResendExchangePrefix) || strings.HasPrefix(own.exchange, wire.RepublishExchangePrefix)
	if own.exchange != "" && len(own.exchange) <= maxKeyBytes && !isPrivate {
		r.exchange, r.originalKeys = own.exchange, keys
		r.isRepeatable = own.queue == queue && len(keys) == 1
	}
	if r.mayNeedKeys {
		r.keys = keys
	}
	// Route Celery tasks by queue name. Celery dispatches on a header, so it doesn't need the
	// original routing key, but it publishes retries using the route of the delivery. The resend
	// exchange could be gone by then, and on the default exchange Celery treats the routing key as
	// a queue name.
	if _, isTask := celery.TaskOf(headersOf(j.properties)); isTask {
		r = r.byQueueName(queue)
	}
	return r
}

// byQueueName adapts r to the default exchange, with the queue's name as the routing key that the
// worker sees. The original keys are kept as BCC keys only if a dead-letter exchange may need them.
func (r route) byQueueName(queue string) route {
	hidden := slices.DeleteFunc(slices.Clone(r.keys), func(key string) bool { return key == queue || !r.mayNeedKeys })
	r.keys, r.needsDefaultExchange = append([]string{queue}, hidden...), true
	return r
}

// address is the exchange and routing key to which a resent job is published.
type address struct {
	exchange, key string
	// headers holds encoded AMQP header fields, such as CC or BCC, to add to the job.
	headers []byte
	// isOriginal is set if the job is resent to the exchange to which it was originally published.
	isOriginal bool
}

// original returns the address to which the job was originally published. Additional routing keys
// go back into the CC header, so that a retry message that copies the job's headers takes the same
// route.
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
		a.headers = wire.AppendTextField(nil, keysHeader, url.Values{"key": r.keys}.Encode())
		a.headers = wire.AppendTextsField(a.headers, "BCC", r.keys[1:])
	}
	return a
}

// topology answers the questions about the broker's configuration that a [router] can't answer over
// AMQP. The fields whose names start with "may" report true when the answer is unknown.
type topology struct {
	mayHaveQueue func(name string) bool
	// mayDeadLetterByKey returns false if a rejected job is known to reach the dead-letter queue
	// without its original routing keys, with only the job queue's name as its key.
	mayDeadLetterByKey func() bool
	// reachesOnlyQueue returns true if exchange is known to route the given keys to the job queue
	// and nowhere else.
	reachesOnlyQueue func(exchange string, keys []string) bool
	// reachesQueue returns true if bindings lead from exchange to the job queue for the given key.
	reachesQueue func(exchange, key string) bool
	// suitsWorkers returns true if those of the queue's workers that may publish to the default
	// exchange are known to have permission for the resend exchange as well.
	suitsWorkers func() bool
	// mayRefuseKeys is set if the RabbitMQ user may have topic permissions, which can forbid
	// individual routing keys.
	mayRefuseKeys bool
}

// router chooses an address that delivers a resent job only to its own queue, and preserves its
// routing keys if possible.
//
// Many workers publish retry messages to the exchange and routing key of the delivery, so that
// route has to keep working. The router therefore prefers the job's original exchange, and then the
// resend exchange, which it declares and leaves bound to the queue. That is a direct exchange, so
// that a worker's message with an unrelated routing key doesn't come back as a job. The router uses
// it if the workers are known to have permission for it, because a refused retry can lose a job.
//
// Otherwise, the router falls back to the default exchange, with the queue's name as the routing
// key, because a retry with any other key wouldn't reach the queue there. The original keys then go
// into the BCC header. The default exchange also delivers to any queue that is named like a BCC
// key, so the router first checks that no such queue exists. If one does and the job needs its
// keys, the job stays in the dead-letter queue.
type router struct {
	conn     *connection
	queues   Queues
	topology topology
	// awaitConfirms waits for all pending publisher confirms. Call it before making a request on
	// conn, which would otherwise discard them.
	awaitConfirms func() error

	isDeclared, isForbidden bool
	// isBound is the set of routing keys that this command has bound to the resend exchange.
	isBound map[string]bool
	// isQueue caches, for each routing key that was looked up, whether a queue with that name may
	// exist.
	isQueue map[string]bool
	// isRefused is the set of original exchanges to which the user turned out to lack write
	// permission.
	isRefused map[string]bool
}

// resendExchange returns the name of the resend exchange. The name depends only on the job queue
// and the dead-letter queue, so repeated resends reuse the same exchange.
func resendExchange(q Queues) string {
	sum := sha256.Sum256([]byte(q.Queue + "\x00" + q.deadQueue()))
	return wire.ResendExchangePrefix + hex.EncodeToString(sum[:8])
}

// Errors that [router.find] returns when a job's routing keys can't be preserved.
const (
	errKeyLost   knownError = "the job can only be resent without its original routing keys"
	errKeyNeeded knownError = "the job's routing keys cannot be preserved, and resending it without them is unsafe"
)

// find returns the address to publish to for the wanted route. If the error is [errKeyLost], the
// address is still usable, but the worker will see the queue's name instead of the original routing
// key.
func (r *router) find(wanted route) (address, error) {
	queue := r.queues.Queue
	if wanted.exchange != "" && !r.isRefused[wanted.exchange] && r.topology.reachesOnlyQueue(wanted.exchange, wanted.originalKeys) {
		return wanted.original(), nil
	}
	if slices.Equal(wanted.keys, []string{queue}) {
		return address{key: queue}, nil
	}
	if wanted.needsDefaultExchange || !r.topology.suitsWorkers() {
		return r.findOnDefaultExchange(wanted)
	}
	if isBound, err := r.bind(wanted.keys[0]); err != nil || isBound {
		return r.throughResendExchange(wanted), err
	}
	return r.findOnDefaultExchange(wanted)
}

// throughResendExchange returns the job's address on the resend exchange. It names the original
// exchange in a header, and a sidecar shows that exchange to the policy and the worker, which may
// allow a retry message nowhere else. The header is omitted if such a retry would miss the queue.
func (r *router) throughResendExchange(wanted route) address {
	a := wanted.through(resendExchange(r.queues))
	if wanted.isRepeatable && r.topology.reachesQueue(wanted.exchange, a.key) {
		a.headers = wire.AppendTextField(a.headers, wire.HeaderFirstExchange, wanted.exchange)
	}
	return a
}

// findOnDefaultExchange is like [router.find], but considers only the default exchange.
func (r *router) findOnDefaultExchange(wanted route) (address, error) {
	queue := r.queues.Queue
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
			return address{key: queue}, keyLost
		}
	}
	return wanted.through(""), keyLost
}

// bind binds the job queue to the resend exchange with a routing key, and declares the exchange if
// necessary. It returns false if RabbitMQ doesn't allow that, or if [maxBoundKeys] is reached.
func (r *router) bind(key string) (isBound bool, err error) {
	if r.isForbidden {
		return false, nil
	}
	if r.isBound[key] || len(r.isBound) == maxBoundKeys {
		return r.isBound[key], nil
	}
	if err := r.awaitConfirms(); err != nil {
		return false, err
	}
	// Try to bind before declaring, to find out whether the exchange already exists. [router.close]
	// must never delete an exchange that an earlier resend created.
	bind := wire.AppendBind(nil, channel, r.queues.Queue, resendExchange(r.queues), key)
	_, err = r.conn.tryCall(bind, wire.QueueBindOK)
	if closeCode(err) == amqp091.NotFound {
		_, err = r.conn.tryCall(wire.AppendDirectExchange(nil, channel, resendExchange(r.queues)), wire.ExchangeDeclareOK)
		if r.isDeclared = err == nil; r.isDeclared {
			_, err = r.conn.tryCall(bind, wire.QueueBindOK)
		}
	}
	if err == nil {
		r.isBound[key] = true
	}
	// RabbitMQ answers PRECONDITION_FAILED when its limit on the number of exchanges is reached.
	// Treat that like a missing permission.
	if r.isForbidden = closeCode(err) == amqp091.AccessRefused || closeCode(err) == amqp091.PreconditionFailed; r.isForbidden {
		return false, nil
	}
	return err == nil, err
}

// mayReachOtherQueue reports whether the default exchange might deliver a message with this routing
// key to some other queue or consumer.
func (r *router) mayReachOtherQueue(key string) (bool, error) {
	switch isQueue, isKnown := r.isQueue[key]; {
	case key == "":
		return false, nil
	case isKnown:
		return isQueue, nil
	case strings.HasPrefix(key, "amq.rabbitmq.reply-to"), strings.ContainsAny(key, "\r\n"):
		return true, nil // RabbitMQ rewrites such names, so a lookup would prove nothing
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
		isQueue = r.topology.mayHaveQueue(key) // RabbitMQ 4.2 needs a permission even for a passive declare
	case err != nil && closeCode(err) != amqp091.ResourceLocked:
		return false, err
	}
	if len(r.isQueue) < maxKnownNames {
		r.isQueue[key] = isQueue
	}
	return isQueue, nil
}

// close deletes the resend exchange if this command declared it but couldn't bind it. A bound
// exchange is left in place, because workers may publish retry messages to it. RabbitMQ deletes it
// when the job queue is deleted.
func (r *router) close() {
	if r.isDeclared && len(r.isBound) == 0 && r.conn.reopen() == nil {
		_, _ = r.conn.tryCall(wire.AppendDeleteExchange(nil, channel, resendExchange(r.queues)), wire.ExchangeDeleteOK)
	}
}
