package compare

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
)

const (
	// deliveryLimit is that of the quorum queues. It has room for a job's own failures and for the returns that the
	// manual allows the sidecar.
	deliveryLimit = 4
	// attempts is how often a worker that requeues or retries runs a job before it rejects the job.
	attempts = 3
	// Each orderEvery-th seed has a second scenario, with a single active consumer.
	orderEvery = 3
	// A burst has burstLength jobs in a row for each of burstTargets targets.
	burstTargets, burstLength = 6, 3
)

// The choices of a scenario.
type (
	queueKind string
	handling  string
	route     string
	output    string
	moment    string
)

const (
	classic  queueKind = "classic"
	quorum   queueKind = "quorum"
	priority queueKind = "priority"

	acknowledges handling = "acknowledges"
	requeues     handling = "requeues"
	rejects      handling = "rejects"
	retries      handling = "retries through a delay queue"
	storesNote   handling = "stores a note and acknowledges"

	jobChannel      route = "the job's channel"
	otherChannel    route = "another channel"
	otherConnection route = "another connection"

	document output = "document"
	message  output = "message"

	beforeWrite moment = "before the write"
	beforeAck   moment = "before the acknowledgement"
)

// job is one message.
type job struct {
	number   int
	wave     *wave
	target   string
	priority uint8
	takes    time.Duration
	// failures is the number of attempts that fail without any fault.
	failures int
	// struck is set if the job's first run waits for the fault of its wave.
	struck bool
}

// wave is a group of jobs with one fault.
type wave struct {
	fault  faultKind
	lasts  time.Duration
	at     moment
	output output
	// The struck jobs have different targets.
	struck, followers []*job
}

// scenario describes the work of both sides.
type scenario struct {
	queue queueKind
	// singleActive is set if the queue has a single active consumer, as each queue of docs/fifo-per-key.md has.
	singleActive bool
	// Each replica has a worker with connections, each connection has consuming channels, and each channel has threads.
	replicas, connections, channels, threads int
	prefetch                                 int
	// afterError is the worker's handling of any error, its own or a refusal.
	afterError  handling
	publishesOn route
	confirms    bool
	// namesLease is set if the worker names its job's lease in each write.
	namesLease bool
	waves      []*wave
	jobs       []*job
}

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

// generate returns the scenario of a seed. Consecutive seeds go through all faults, and through all pairs of a fault and
// a handling of errors.
func generate(seed uint64) *scenario {
	r := rand.New(rand.NewPCG(seed, 0))
	handlings := []handling{acknowledges, rejects, retries, requeues, storesNote}
	s := &scenario{
		queue: oneOf(r, classic, quorum, priority), prefetch: oneOf(r, 1, 4, 10, 0),
		replicas: oneOf(r, 1, 1, 2, 3), connections: oneOf(r, 1, 1, 2), channels: oneOf(r, 1, 1, 2), threads: oneOf(r, 1, 4, 4),
		afterError: handlings[seed%uint64(len(handlings))], publishesOn: oneOf(r, jobChannel, otherChannel, otherConnection), confirms: r.IntN(2) == 0,
	}
	first := faults[seed%uint64(len(faults))]
	if first.kind == crash {
		// Only a delivery limit ends such a job. With more jobs at the worker, chance decides which ones a crash takes along.
		s.queue, s.replicas, s.connections, s.channels, s.prefetch = quorum, 1, 1, 1, 1
	}
	// One long fault is enough for a seed.
	second := oneOf(r, faults...)
	for second.kind == crash || second.kind == storeOutage {
		second = oneOf(r, faults...)
	}
	s.addWave(r, noFault, 0)
	s.addWave(r, first.kind, oneOf(r, first.lasts...))
	s.addWave(r, second.kind, second.lasts[0])
	s.addBurst(r, burst, 0)
	s.namesLease = r.IntN(2) == 0
	return s
}

// generateOrdered returns the scenario of a seed with a single active consumer.
func generateOrdered(seed uint64) *scenario {
	r := rand.New(rand.NewPCG(seed, 1))
	s := &scenario{
		queue: oneOf(r, classic, quorum), singleActive: true, prefetch: oneOf(r, 4, 10, 20),
		replicas: 2, connections: 1, channels: 1, threads: oneOf(r, 1, 4, 4),
		afterError: rejects, publishesOn: oneOf(r, jobChannel, otherChannel, otherConnection), confirms: r.IntN(2) == 0,
	}
	f := orderFaults[seed/orderEvery%uint64(len(orderFaults))]
	s.addBurst(r, f.kind, oneOf(r, f.lasts...))
	s.addBurst(r, burst, 0)
	return s
}

// addBurst adds a wave of healthy jobs, several in a row for each target.
func (s *scenario) addBurst(r *rand.Rand, fault faultKind, lasts time.Duration) {
	w := &wave{fault: fault, lasts: lasts, at: beforeWrite, output: oneOf(r, document, message)}
	var jobs []*job
	// The last row has the first target again, so that its jobs are on both sides of a prefetch.
	for i := range (burstTargets + 1) * burstLength {
		jobs = append(jobs, &job{
			number: len(s.jobs) + i, wave: w, target: fmt.Sprint("t", i/burstLength%burstTargets),
			takes: time.Duration(r.IntN(50)) * time.Millisecond,
		})
	}
	jobs[0].struck = true
	w.struck, w.followers = jobs[:1], jobs[1:]
	s.jobs, s.waves = append(s.jobs, jobs...), append(s.waves, w)
}

// addWave adds the jobs for one fault.
func (s *scenario) addWave(r *rand.Rand, fault faultKind, lasts time.Duration) {
	w := &wave{fault: fault, lasts: lasts, at: oneOf(r, beforeWrite, beforeWrite, beforeAck), output: oneOf(r, document, message)}
	switch fault {
	case couchDown, couchSlow:
		w.output, w.at = document, beforeWrite
	case brokerAlarm:
		w.output, w.at = message, beforeWrite
	case crash:
		w.at = beforeWrite
	default:
	}
	add := func(key int) *job {
		j := &job{number: len(s.jobs), wave: w, target: fmt.Sprint("t", key)}
		if s.queue == priority {
			j.priority = uint8(r.IntN(3))
		}
		s.jobs = append(s.jobs, j)
		return j
	}
	// All struck jobs must run at once, even if one consumer gets them all.
	room := s.threads
	if s.prefetch > 0 {
		room = min(room, s.prefetch)
	}
	for key := range 1 + r.IntN(room) {
		j := add(key)
		j.struck = true
		w.struck = append(w.struck, j)
	}
	for range 6 {
		j := add(r.IntN(len(w.struck) + 2))
		switch chance := r.IntN(10); {
		case chance < 2:
			j.takes = time.Duration(100+r.IntN(400)) * time.Millisecond
		case chance < 3:
			j.failures = 1
		case chance < 4:
			j.failures = attempts
		}
		w.followers = append(w.followers, j)
	}
	s.waves = append(s.waves, w)
}

// consumers returns the number of consuming channels of a side.
func (s *scenario) consumers() int { return s.replicas * s.connections * s.channels }

// repeats reports whether the worker has a job run again after an error.
func (h handling) repeats() bool { return h == requeues || h == retries }

func (s *scenario) String() string {
	lines := []string{fmt.Sprintf("%s queue, prefetch %d; %d replicas x %d connections x %d channels x %d threads; publishes on %s, confirms: %v; after an error the worker %s",
		s.queue, s.prefetch, s.replicas, s.connections, s.channels, s.threads, s.publishesOn, s.confirms, s.afterError)}
	if s.namesLease {
		lines = append(lines, "the worker names its leases")
	}
	if s.singleActive {
		lines = append(lines, "the queue has a single active consumer")
	}
	for _, w := range s.waves {
		lines = append(lines, fmt.Sprintf("jobs %d to %d, each with a %s: %s for %v, %s of the first %d",
			w.struck[0].number, w.followers[len(w.followers)-1].number, w.output, w.fault, w.lasts, w.at, len(w.struck)))
	}
	return strings.Join(lines, "\n")
}

func (j *job) String() string { return fmt.Sprintf("job %d (%s)", j.number, j.target) }

// arguments returns those of the queue of jobs.
func (s *scenario) arguments(deadLetters string) amqp091.Table {
	table := amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": deadLetters}
	if s.singleActive {
		table["x-single-active-consumer"] = true
	}
	switch s.queue {
	case quorum:
		limit := deliveryLimit
		if slices.ContainsFunc(s.waves, func(w *wave) bool { return w.fault == brokerDown }) {
			// When all connections end at once, RabbitMQ can pass a job from one dead consumer to the next, and counts each return.
			limit += s.consumers()
		}
		table["x-queue-type"], table["x-delivery-limit"] = "quorum", int32(limit)
	case priority:
		table["x-max-priority"] = int32(2)
	case classic:
	}
	return table
}
