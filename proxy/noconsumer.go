package proxy

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/handover"
)

const (
	// consumerEvery is the pause between two checks whether the worker has a consumer.
	consumerEvery = 500 * time.Millisecond
	// probeShare bounds the time between two probes of the broker, to one part in so many of the time that is counted.
	// An outage that falls between two probes is counted, too.
	probeShare = 10
	// shownFrom is the shortest time without a consumer that is shown. A worker needs a moment to start or to reconnect.
	shownFrom = 2 * time.Second
	// stoppedFrom is the time without a consumer from which the sidecar's state is "no consumer"
	// instead of "ready". It is long enough that an ordinary restart of the worker doesn't show.
	stoppedFrom = 20 * time.Second
)

// noConsumer measures how long the worker has had neither a consumer nor a job, and has not polled. Only the time between two
// successful probes of the broker counts. Its methods are safe for concurrent use, but there must be only one call of run.
type noConsumer struct {
	// consuming is [Rabbit.Consuming]. reachable probes the broker.
	consuming func() bool
	reachable func(context.Context) bool
	// expected reports whether the worker should consume by now. seen says whether any worker has ever consumed.
	expected func(seen bool) bool

	counted atomic.Int64
	// restarted is set by reset, until run has noticed that.
	restarted atomic.Bool
}

// time returns the time that has been counted.
func (n *noConsumer) time() time.Duration {
	if n.restarted.Load() {
		return 0
	}
	return time.Duration(n.counted.Load())
}

// shown returns the time for the status and the metric.
func (n *noConsumer) shown() time.Duration {
	if d := n.time(); d >= shownFrom {
		return d
	}
	return 0
}

// reset gives a new worker the whole time.
func (n *noConsumer) reset() { n.restarted.Store(true) }

// run counts until ctx ends, and calls onCount after each step. It counts steps and not the clock's time, so a pause of the
// whole machine costs the worker nothing.
func (n *noConsumer) run(ctx context.Context, onCount func()) {
	var seen, reached bool
	var unprobed time.Duration
	for retry.Sleep(ctx, consumerEvery) {
		consuming := n.consuming()
		seen = seen || consuming
		if consuming || n.restarted.Load() || !n.expected(seen) {
			n.counted.Store(0)
			n.restarted.Store(false)
			reached, unprobed = false, 0
			continue
		}
		if unprobed += consumerEvery; unprobed < min(max(n.time()/probeShare, time.Second), monitorEvery) {
			continue
		}
		before := reached
		if reached = n.reachable(ctx); reached && before {
			n.counted.Add(int64(unprobed))
			onCount()
		}
		unprobed = 0
	}
}

// watchConsumers measures the time without a consumer until ctx ends.
func (s *Sidecar) watchConsumers(ctx context.Context) {
	if s.opts.Rabbit == nil {
		return
	}
	n := &s.noConsumer
	n.consuming, n.reachable, n.expected = s.opts.Rabbit.Consuming, s.brokerReachable, s.expectsConsumer
	n.run(ctx, s.releaseWithoutConsumer)
}

// expectsConsumer reports whether the worker should have a consumer. A sidecar that has just started knows that only from
// its policy and its settings.
func (s *Sidecar) expectsConsumer(seen bool) bool {
	if s.fixed != nil {
		if _, held := s.fixed.State(); !held {
			return false
		}
	}
	return !s.leases.Passive() && (seen || s.opts.NoConsumerTimeout > 0 || s.opts.Policy().FencesAcks())
}

// brokerReachable reports whether a worker could connect to RabbitMQ. RabbitMQ logs each handshake, so the sidecar asks for a
// fresh one only if a restart depends on the result.
func (s *Sidecar) brokerReachable(ctx context.Context) bool {
	i := slices.IndexFunc(s.opts.Checks, func(c Check) bool { return c.Handshake != nil })
	if i < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	check := s.opts.Checks[i]
	probe := check.Probe
	if s.opts.NoConsumerTimeout > 0 {
		probe = check.Handshake
	}
	return probe(ctx) == nil && (check.Login.refusal(ctx) == nil || !check.Login.Needed)
}

// lacksConsumer reports whether the worker must be restarted for want of a consumer. Observe mode disturbs no worker.
func (s *Sidecar) lacksConsumer() bool {
	limit := s.opts.NoConsumerTimeout
	return limit > 0 && !s.opts.Observe && s.noConsumer.time() >= limit
}

// hasStoppedConsuming reports whether the worker has received jobs with leases, and has since been
// without a consumer for [stoppedFrom]. A worker that only publishes has never received such a job.
func (s *Sidecar) hasStoppedConsuming() bool {
	return s.noConsumer.time() >= stoppedFrom && len(s.jobs.Queues()) > 0
}

// releaseWithoutConsumer releases the fixed lease of a worker that lacks a consumer, so that a standby can take over.
// As after any loss of that lease, the worker must then be restarted.
func (s *Sidecar) releaseWithoutConsumer() {
	if s.fixed == nil || !s.lacksConsumer() {
		return
	}
	if ref, held := s.leases.Held(s.fixed.Identity()); held {
		s.log.Warn("the lease is released, since "+handover.NoConsumer, zap.String("target_id", ref.Identity.TargetID))
		s.leases.WorkerSilent(ref.LeaseID)
		s.noConsumer.reset() // the next lease can come before the next check
	}
}

// newWorker is called when nothing of the previous worker is left.
func (s *Sidecar) newWorker() {
	s.jobs.NewWorker()
	s.opts.OnNewWorker()
	s.noConsumer.reset()
}

// watchNoConsumer adds the metric of the time without a consumer.
func (m *Metrics) watchNoConsumer(shown func() time.Duration) {
	m.gauge("no_consumer_seconds", "How long the worker has had neither a consumer nor a job while RabbitMQ was reachable, else 0.",
		func() float64 { return shown().Seconds() })
}
