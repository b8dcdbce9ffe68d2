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
	// consumerCheckInterval is how often the sidecar checks whether the worker has a consumer.
	consumerCheckInterval = 500 * time.Millisecond
	// brokerProbeDivisor sets how often the sidecar probes the broker while the worker has no
	// consumer. The probe interval is the time spent without a consumer so far, divided by this
	// number. If a broker outage starts and ends between two probes, the sidecar misses it and
	// counts that time against the worker.
	brokerProbeDivisor = 10
	// minReportedNoConsumer is how long the worker must be without a consumer before the status and
	// the metric show it. It gives a worker time to start or reconnect.
	minReportedNoConsumer = 2 * time.Second
)

// noConsumerTimer measures how long the worker has not been consuming. A worker counts as consuming
// if it has a consumer, has a job or polls for messages. The timer counts only time between two
// successful broker probes, so that a broker outage isn't blamed on the worker. Its methods are
// safe for concurrent use, but run must be called only once.
type noConsumerTimer struct {
	// consuming is [Rabbit.Consuming]. reachable probes the broker and reports whether it
	// responded.
	consuming func() bool
	reachable func(context.Context) bool
	// expected reports whether the worker should have a consumer at this point. The seen argument
	// is true if any worker has consumed since the sidecar started.
	expected func(seen bool) bool

	counted atomic.Int64
	// resetPending is set by reset, and cleared by run once it has zeroed the counted time.
	resetPending atomic.Bool
}

// elapsed returns how long the worker has been without a consumer.
func (n *noConsumerTimer) elapsed() time.Duration {
	if n.resetPending.Load() {
		return 0
	}
	return time.Duration(n.counted.Load())
}

// reported returns the elapsed time to show in the status and the metric, which is zero until it
// reaches minReportedNoConsumer.
func (n *noConsumerTimer) reported() time.Duration {
	if d := n.elapsed(); d >= minReportedNoConsumer {
		return d
	}
	return 0
}

// reset restarts the timer from zero, so that a new worker has the full timeout to start consuming.
func (n *noConsumerTimer) reset() { n.resetPending.Store(true) }

// run updates the timer until ctx is done, and calls onCount each time it adds to the elapsed time.
// It adds up check intervals instead of reading a clock, so that a pause of the whole machine
// doesn't count against the worker.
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

// watchConsumers measures how long the worker has been without a consumer. It runs until ctx is
// done.
func (s *Sidecar) watchConsumers(ctx context.Context) {
	if s.opts.Rabbit == nil {
		return
	}
	n := &s.noConsumer
	n.consuming, n.reachable, n.expected = s.opts.Rabbit.Consuming, s.brokerReachable, s.expectsConsumer
	n.run(ctx, s.releaseIfNoConsumer)
}

// expectsConsumer reports whether the worker should have a consumer. Until the sidecar has seen a
// first consumer, it can infer this only from its policy and settings.
func (s *Sidecar) expectsConsumer(seen bool) bool {
	if s.fixed != nil {
		if _, held := s.fixed.State(); !held {
			return false
		}
	}
	return !s.leases.Passive() && (seen || s.opts.NoConsumerTimeout > 0 || s.opts.Policy().FencesAcks())
}

// brokerReachable reports whether a worker could connect to RabbitMQ. It normally accepts a cached
// result, because RabbitMQ logs every handshake. If NoConsumerTimeout is set, the result could lead
// to a worker restart, so it performs a new handshake.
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

// noConsumerTimedOut reports whether the worker must be restarted because it has had no consumer
// for NoConsumerTimeout. It always returns false in observe mode, which never interferes with
// workers.
func (s *Sidecar) noConsumerTimedOut() bool {
	limit := s.opts.NoConsumerTimeout
	return limit > 0 && !s.opts.Observe && s.noConsumer.elapsed() >= limit
}

// releaseIfNoConsumer releases the lease on the fixed key if the worker has had no consumer for
// NoConsumerTimeout, so that a standby can take over. The worker must then be restarted, as it must
// whenever that lease is lost.
func (s *Sidecar) releaseIfNoConsumer() {
	if s.fixed == nil || !s.noConsumerTimedOut() {
		return
	}
	if ref, held := s.leases.Held(s.fixed.Identity()); held {
		s.log.Warn("releasing the lease on the fixed key because "+handover.CauseNoConsumer,
			zap.String("target_id", ref.Identity.TargetID))
		s.leases.ReleaseForSilentWorker(ref.LeaseID)
		s.noConsumer.reset() // A new lease may be acquired before the timer's next check.
	}
}

// onNewWorker resets the sidecar's per-worker state. It is called once the previous worker is gone
// and all its connections are closed.
func (s *Sidecar) onNewWorker() {
	s.jobs.RecordNewWorker()
	s.opts.OnNewWorker()
	s.noConsumer.reset()
}

// watchNoConsumer registers the gauge that reports how long the worker has been without a consumer.
func (m *Metrics) watchNoConsumer(reported func() time.Duration) {
	m.gauge("no_consumer_seconds",
		"How long the worker has had no consumer and no job while RabbitMQ was reachable, or 0 if it is consuming.",
		func() float64 { return reported().Seconds() })
}
