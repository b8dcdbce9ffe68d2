package proxy

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
	"github.com/starintel/fencerider/rabbit"
)

const (
	// stallCheckInterval is how often the sidecar checks whether a queue is stalled.
	stallCheckInterval = time.Second
	// maxStalls limits how many stalls a sidecar reports, and thus how many leases it looks up in
	// each check.
	maxStalls = 10
)

// stallWatch tracks the queues from which the sidecar can fetch no more jobs. The AMQP proxy knows
// only that no job has started here, which is also true while another sidecar works through the key's
// backlog. The watch therefore looks up the key's lease, and counts each new lease as progress.
//
// Only one goroutine may call update. current is safe for concurrent use.
type stallWatch struct {
	latest atomic.Pointer[[]roster.Stall]
	keys   map[stallID]keyProgress
}

// stallID identifies a stall from one check to the next.
type stallID struct {
	queue string
	lock  leaseclient.Identity
}

// keyProgress records when a key last changed hands. token is zero while the key is free.
type keyProgress struct {
	token  uint64
	holder string
	moved  time.Time
}

// leaseLookup returns a lock's active lease, or nil if the lock is free.
type leaseLookup func(leaseclient.Identity) (*why.Lease, error)

// current returns the stalls found by the latest check, longest first.
func (w *stallWatch) current() []roster.Stall {
	if all := w.latest.Load(); all != nil {
		return *all
	}
	return nil
}

// update replaces the current stalls. It ignores a stall until a second check finds it too.
func (w *stallWatch) update(found []rabbit.Stall, now time.Time, lookup leaseLookup) {
	var all []roster.Stall
	keys := map[stallID]keyProgress{}
	slices.SortStableFunc(found, func(a, b rabbit.Stall) int { return a.Since.Compare(b.Since) })
	for _, s := range found {
		id := stallID{s.Queue, s.Key}
		// Jobs without a key only wait for their due time, which is no stall.
		if _, listed := keys[id]; listed || s.Key.TargetID == "" || len(keys) == maxStalls {
			continue
		}
		key, known := w.keys[id]
		if !known {
			keys[id] = key
			continue
		}
		switch lease, err := lookup(s.Key); {
		case err != nil:
		case lease != nil:
			key = keyProgress{token: lease.Token, holder: lease.Who.String(), moved: now.Add(-time.Duration(lease.HeldMS) * time.Millisecond)}
		case key.token != 0:
			key = keyProgress{moved: now}
		}
		keys[id] = key
		age := max(0, min(now.Sub(s.Since), now.Sub(key.moved)))
		all = append(all, roster.Stall{
			Queue: s.Queue, Identity: s.Key, Holder: key.holder, Waiting: s.Waiting, Limit: string(s.Limit.Code), LimitValue: s.Limit.Value,
			AgeMS: age.Milliseconds(), Draining: age < roster.StalledAfter,
		})
	}
	slices.SortStableFunc(all, func(a, b roster.Stall) int { return cmp.Compare(b.AgeMS, a.AgeMS) })
	w.keys = keys
	w.latest.Store(&all)
}

// watchStalls keeps s.stalls up to date, and reports them to the job table, until ctx is done.
func (s *Sidecar) watchStalls(ctx context.Context) {
	defer s.stalls.latest.Store(nil)
	for s.opts.Rabbit != nil && s.opts.Why != nil && retry.Sleep(ctx, stallCheckInterval) {
		check, cancel := context.WithTimeout(ctx, stallCheckInterval)
		s.stalls.update(s.opts.Rabbit.Stalls(), time.Now(), func(id leaseclient.Identity) (*why.Lease, error) { return s.opts.Why.ActiveLease(check, id) })
		cancel()
		for _, stall := range s.stalls.current() {
			s.jobs.RecordQueueStalled(stall.Identity)
		}
		// These aren't reported to operators, but holding back one key must not risk stopping others.
		for _, stall := range s.opts.Rabbit.PossibleStalls() {
			if time.Since(stall.Since) >= roster.StalledAfter {
				s.jobs.RecordQueueStalled(stall.Key)
			}
		}
	}
}

// stallSeries is a Prometheus collector that reads the stalls at every scrape, so that a queue's time
// series disappears when the stall is over.
type stallSeries struct {
	current func() []roster.Stall
	desc    *prometheus.Desc
}

// watchStalls registers the metric that reports how long each queue has been stalled.
func (m *Metrics) watchStalls(current func() []roster.Stall) {
	m.Registry.MustRegister(stallSeries{current, prometheus.NewDesc("fencerider_queue_stalled_seconds",
		"How long a queue has made no progress while the worker has room, jobs are waiting for a key, and a limit keeps the sidecar from fetching more. "+
			"It restarts from 0 with each of the key's jobs.",
		[]string{"queue", "limit"}, nil)})
}

// Describe implements [prometheus.Collector].
func (s stallSeries) Describe(to chan<- *prometheus.Desc) { to <- s.desc }

// Collect implements [prometheus.Collector].
func (s stallSeries) Collect(to chan<- prometheus.Metric) {
	sent := map[[2]string]bool{}
	for _, stall := range s.current() {
		// A label must be valid UTF-8, which a queue's name needn't be.
		if labels := [2]string{strings.ToValidUTF8(stall.Queue, "?"), stall.Limit}; !sent[labels] {
			sent[labels] = true
			to <- prometheus.MustNewConstMetric(s.desc, prometheus.GaugeValue, float64(stall.AgeMS)/1000, labels[:]...)
		}
	}
}
