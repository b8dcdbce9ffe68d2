package proxy

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

// maxTimedKinds is the maximum number of job kinds that get their own duration histogram. Any
// further kinds are recorded together under the label otherKinds.
const maxTimedKinds = 20

// jobDurationBuckets are the histogram buckets, in seconds, for job wait and processing times.
var jobDurationBuckets = []float64{.01, .05, .25, 1, 5, 15, 60, 300, 900, 3600}

// AttemptMetrics records the outcomes and durations of finished job attempts. It is safe for
// concurrent use.
type AttemptMetrics struct {
	outcomes *prometheus.CounterVec
	dropped  prometheus.Counter
	waits    prometheus.Observer
	atWorker *prometheus.HistogramVec
	// recent counts the jobs that have finished in the last minute, for the status.
	recent throughput

	mu    sync.Mutex
	kinds map[string]kindDurations
}

func newAttemptMetrics(registered promauto.Factory) *AttemptMetrics {
	return &AttemptMetrics{
		outcomes: registered.NewCounterVec(prometheus.CounterOpts{
			Name: "fencerider_job_runs_total",
			Help: "Finished job attempts, by outcome.",
		}, []string{"outcome"}),
		dropped: registered.NewCounter(prometheus.CounterOpts{
			Name: "fencerider_journal_dropped_total",
			Help: "Failed job attempts that could not be recorded in the failure journal.",
		}),
		waits: registered.NewHistogram(prometheus.HistogramOpts{
			Name:    "fencerider_job_wait_seconds",
			Help:    "Time that a leased job waited in the sidecar before delivery to the worker, excluding its time in the queue.",
			Buckets: jobDurationBuckets,
		}),
		atWorker: registered.NewHistogramVec(prometheus.HistogramOpts{
			Name: "fencerider_job_in_hand_seconds",
			Help: "Time from a job's delivery to the worker until the attempt finished, by job kind. " +
				"Kinds beyond the first 20 are grouped under (other).",
			Buckets: jobDurationBuckets,
		}, []string{"kind"}),
		kinds: map[string]kindDurations{},
	}
}

// kindDurations summarizes how long the worker took to process one kind of job. Only acknowledged
// attempts are included.
type kindDurations struct {
	journal.Times
	Kind    string
	Longest time.Duration
}

// Observe records a finished attempt and returns the metric label used for the job's kind. A
// record that doesn't describe an attempt affects no metric.
func (m *AttemptMetrics) Observe(r jobs.Record) (kind string) {
	m.recent.add(r, time.Now())
	if !r.IsAttempt {
		return ""
	}
	m.outcomes.WithLabelValues(string(r.Outcome)).Inc()
	if r.Token != 0 {
		m.waits.Observe(r.Waited.Seconds())
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	kind = m.labelOf(r.Kind)
	m.atWorker.WithLabelValues(kind).Observe(r.AtWorker.Seconds())

	times := m.kinds[kind]
	times.Kind = kind
	if r.CountsForKindDuration() {
		times.Times = times.Plus(journal.Times{Runs: 1, Total: r.AtWorker})
		times.Longest = max(times.Longest, r.AtWorker)
	}
	m.kinds[kind] = times
	return kind
}

// labelOf returns the histogram label for a job kind: the kind itself, or otherKinds if the kind is
// new and maxTimedKinds has been reached. m.mu must be held.
func (m *AttemptMetrics) labelOf(kind string) string {
	if _, known := m.kinds[kind]; known || len(m.kinds) < maxTimedKinds {
		return kind
	}
	return otherKinds
}

// Dropped counts n failed attempts that couldn't be recorded in the failure journal.
func (m *AttemptMetrics) Dropped(n int64) { m.dropped.Add(float64(n)) }

// slowestKinds returns the durations of each job kind, sorted by mean with the slowest first. It
// omits kinds that have had no acknowledged attempt since the sidecar started.
func (m *AttemptMetrics) slowestKinds() []kindDurations {
	m.mu.Lock()
	defer m.mu.Unlock()
	var ranked []kindDurations
	for _, times := range m.kinds {
		if times.Runs > 0 {
			ranked = append(ranked, times)
		}
	}
	slices.SortFunc(ranked, func(a, b kindDurations) int {
		return cmp.Or(cmp.Compare(b.Mean(), a.Mean()), cmp.Compare(a.Kind, b.Kind))
	})
	return ranked
}
