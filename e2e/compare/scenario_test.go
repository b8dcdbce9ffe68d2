package compare

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/rabbitmq/amqp091-go"
)

const (
	waves       = 3
	jobsPerWave = 6
	// deliveryLimit is that of the quorum queues. It has room for one failure, one revocation, and the returns that
	// the manual allows the sidecar.
	deliveryLimit = 4
)

// The choices of a scenario.
type (
	queueKind string
	answer    string
	output    string
	jobKind   string
	faultKind string
)

const (
	classic  queueKind = "classic"
	quorum   queueKind = "quorum"
	priority queueKind = "priority"

	acknowledges answer = "acknowledges"
	requeues     answer = "requeues"
	rejects      answer = "rejects"

	document    output = "document"
	confirmed   output = "message with a confirm"
	unconfirmed output = "message without a confirm"

	quick   jobKind = "quick"
	slow    jobKind = "slow"
	failing jobKind = "failing" // fails at its first run
	poison  jobKind = "poison"  // fails at every run

	storeDown    faultKind = "Valkey is down"
	storeFrozen  faultKind = "Valkey stands still"
	registryDown faultKind = "the registry is down"
	revocation   faultKind = "the lease is revoked"
)

// job is one message.
type job struct {
	number, wave int
	target       string
	kind         jobKind
	priority     uint8
	takes        time.Duration
}

// fault begins when a run starts, before the run writes.
type fault struct {
	kind  faultKind
	lasts time.Duration
}

// scenario is what both sides do.
type scenario struct {
	queue              queueKind
	replicas, prefetch int
	// afterError is what the worker answers after an error, its own or a refusal.
	afterError answer
	output     output
	// crashes is set where a poison job ends the worker's connection.
	crashes bool
	jobs    []job
	// faults are by the number of the run, and only for the side with sidecars.
	faults map[int]fault
}

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

// generate returns the scenario of a seed. Any nine seeds in a row have each queue with each prefetch.
func generate(seed uint64) *scenario {
	r := rand.New(rand.NewPCG(seed, 0))
	s := &scenario{
		queue: []queueKind{classic, quorum, priority}[seed%3], prefetch: []int{1, 10, 0}[(seed+seed/3)%3], replicas: 1 + r.IntN(3),
		afterError: oneOf(r, acknowledges, requeues, rejects), output: oneOf(r, document, confirmed, unconfirmed), faults: map[int]fault{},
	}
	// With a larger prefetch, chance decides which jobs a crash takes along, also directly.
	s.crashes = s.queue == quorum && s.prefetch == 1 && r.IntN(2) == 0
	targets := 2 + r.IntN(4)
	for n := range waves * jobsPerWave {
		j := job{number: n, wave: n / jobsPerWave, target: fmt.Sprint("t", r.IntN(targets)), kind: quick, priority: uint8(r.IntN(3))}
		switch chance := r.IntN(20); {
		case chance < 5:
			j.kind, j.takes = slow, time.Duration(200+r.IntN(800))*time.Millisecond
		case chance < 7:
			j.kind = failing
		case chance < 8:
			j.kind = poison
		}
		s.jobs = append(s.jobs, j)
	}
	// The longer outages outlast a lease.
	for _, kind := range []faultKind{oneOf(r, storeDown, storeFrozen), oneOf(r, registryDown, revocation)} {
		s.faults[r.IntN(len(s.jobs)-2)] = fault{kind, time.Duration(1+r.IntN(7)) * time.Second}
	}
	return s
}

func (s *scenario) String() string {
	return fmt.Sprintf("%s queue, %d replicas, prefetch %d, result: %s, after an error the worker %s, poison crashes: %v, faults: %v",
		s.queue, s.replicas, s.prefetch, s.output, s.afterError, s.crashes, s.faults)
}

// arguments returns those of the queue of jobs.
func (s *scenario) arguments() amqp091.Table {
	switch s.queue {
	case quorum:
		return amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(deliveryLimit)}
	case priority:
		return amqp091.Table{"x-max-priority": int32(2)}
	default:
		return nil
	}
}
