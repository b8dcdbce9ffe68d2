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
	// consumerCheckInterval is the pause between two checks whether the worker has a consumer.
	consumerCheckInterval = 500 * time.Millisecond
	// brokerProbeDivisor bounds the time between two probes of the broker, to one part in so many of the time that is counted.
	// An outage that falls between two probes is counted, too.
	brokerProbeDivisor = 10
	// minReportedNoConsumer is the shortest time without a consumer that is shown. A worker needs a moment to start or to reconnect.
	minReportedNoConsumer = 2 * time.Second
	// noConsumerStateAfter is the time without a consumer from which the sidecar's state is "no consumer"
	// instead of "ready". It is long enough that an ordinary restart of the worker doesn't show.
	noConsumerStateAfter = 20 * time.Second
)

// noConsumerTimer measures how long the worker has had neither a consumer nor a job, and has not polled. Only the time between two
// successful probes of the broker counts. Its methods are safe for concurrent use, but there must be only one call of run.
type noConsumerTimer struct {
	// consuming is [Rabbit.Consuming]. reachable probes the broker.
	consuming func() bool
	reachable func(context.Context) bool
	// expected reports whether the worker should consume by now. seen says whether any worker has ever consumed.
	expected func(seen bool) bool

	counted atomic.Int64
	// resetPending is set by reset, until run has noticed that.
	resetPending atomic.Bool
}

// elapsed returns the time that has been counted.
func (n *noConsumerTimer) elapsed() time.Duration {
	if n.resetPending.Load() {
		return 0
	}
	return time.Duration(n.counted.Load())
}

// reported returns the time for the status and the metric.
func (n *noConsumerTimer) reported() time.Duration {
	if d := n.elapsed(); d >= minReportedNoConsumer {
		return d
	}
	return 0
}

// reset gives a new worker the whole time.
func (n *noConsumerTimer) reset() { n.resetPending.Store(true) }

// run counts until ctx ends, and calls onCount after each step. It counts steps and not the clock's time, so a pause of the
// whole machine costs the worker nothing.
func (n *noConsumerTimer) run(ctx context.Context, onCount func()) {
	var seen, reached bool
	var unprobed time.Duration
	for retry.Sleep(ctx, consumerCheckInterval) {
		consuming := n.consuming()
		seen = seen || consuming
		if consuming || n.resetPending.Load() || !n.expected(seen) {
			n.counted.Store(0)
			n.resetPending.Store(false)
			reached, unprobed = false, 0
			continue
		}
		if unprobed += consumerCheckInterval; unprobed < min(max(n.elapsed()/brokerProbeDivisor, time.Second), monitorInterval) {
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
	n.run(ctx, s.releaseIfNoConsumer)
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
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	check := s.opts.Checks[i]
	probe := check.Probe
	if s.opts.NoConsumerTimeout > 0 {
		probe = check.Handshake
	}
	return probe(ctx) == nil && (check.Login.check(ctx) == nil || !check.Login.Required)
}

// noConsumerTimedOut reports whether the worker must be restarted for want of a consumer. Observe mode disturbs no worker.
func (s *Sidecar) noConsumerTimedOut() bool {
	limit := s.opts.NoConsumerTimeout
	return limit > 0 && !s.opts.Observe && s.noConsumer.elapsed() >= limit
}

// hasStoppedConsuming reports whether the worker has received jobs with leases, and has since been
// without a consumer for [noConsumerStateAfter]. A worker that only publishes has never received such a job.
func (s *Sidecar) hasStoppedConsuming() bool {
	return s.noConsumer.elapsed() >= noConsumerStateAfter && len(s.jobs.Queues()) > 0
}

// releaseIfNoConsumer releases the fixed lease of a worker that lacks a consumer, so that a standby can take over.
// As after any loss of that lease, the worker must then be restarted.
func (s *Sidecar) releaseIfNoConsumer() {
	if s.fixed == nil || !s.noConsumerTimedOut() {
		return
	}
	if ref, held := s.leases.Held(s.fixed.Identity()); held {
		s.log.Warn("the lease is released, since "+handover.CauseNoConsumer, zap.String("target_id", ref.Identity.TargetID))
		s.leases.ReleaseForSilentWorker(ref.LeaseID)
		s.noConsumer.reset() // the next lease can come before the next check
	}
}

// onNewWorker is called when nothing of the previous worker is left.
func (s *Sidecar) onNewWorker() {
	s.jobs.RecordNewWorker()
	s.opts.OnNewWorker()
	s.noConsumer.reset()
}

// watchNoConsumer adds the metric of the time without a consumer.
func (m *Metrics) watchNoConsumer(shown func() time.Duration) {
	m.gauge("no_consumer_seconds", "How long the worker has had neither a consumer nor a job while RabbitMQ was reachable, else 0.",
		func() float64 { return shown().Seconds() })
}
