package proxy

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/starintel/fencerider/fence/jobs"
)

// maxTimedKinds bounds the kinds of job with a histogram of their own. The rest share otherKinds.
const maxTimedKinds = 20

// jobSeconds are the buckets of the times of jobs.
var jobSeconds = []float64{.01, .05, .25, 1, 5, 15, 60, 300, 900, 3600}

// RunMetrics counts and times the runs that have ended. It is safe for concurrent use.
type RunMetrics struct {
	outcomes *prometheus.CounterVec
	dropped  prometheus.Counter
	waits    prometheus.Observer
	inHand   *prometheus.HistogramVec

	mu    sync.Mutex
	kinds map[string]kindTimes
}

func newRunMetrics(registered promauto.Factory) *RunMetrics {
	return &RunMetrics{
		outcomes: registered.NewCounterVec(prometheus.CounterOpts{
			Name: "fencerider_job_runs_total",
			Help: "Runs of jobs that have ended, by outcome.",
		}, []string{"outcome"}),
		dropped: registered.NewCounter(prometheus.CounterOpts{
			Name: "fencerider_journal_dropped_total",
			Help: "Failed runs that have got no row in the journal.",
		}),
		waits: registered.NewHistogram(prometheus.HistogramOpts{
			Name:    "fencerider_job_wait_seconds",
			Help:    "Time of a job with a lease in the sidecar before its run, without the time in its queue.",
			Buckets: jobSeconds,
		}),
		inHand: registered.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "fencerider_job_in_hand_seconds",
			Help:    "Time from a job's delivery to the worker until the end of its run, by kind of job. Kinds after the first 20 count as (other).",
			Buckets: jobSeconds,
		}, []string{"kind"}),
		kinds: map[string]kindTimes{},
	}
}

// kindTimes has the times in hand of one kind of job.
type kindTimes struct {
	Kind    string
	Runs    int64
	Total   time.Duration
	Longest time.Duration
}

// MeanMS returns the mean time of a run.
func (k kindTimes) MeanMS() int64 { return k.Total.Milliseconds() / k.Runs }

// Count counts a run. It ignores a lost result outside a run.
func (m *RunMetrics) Count(r jobs.Record) {
	if !r.IsRun {
		return
	}
	m.outcomes.WithLabelValues(string(r.Outcome)).Inc()
	if r.Token != 0 {
		m.waits.Observe(r.Waited.Seconds())
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	kind := m.labelOf(r.Kind)
	m.inHand.WithLabelValues(kind).Observe(r.InHand.Seconds())

	times := m.kinds[kind]
	times.Kind = kind
	times.Runs++
	times.Total += r.InHand
	times.Longest = max(times.Longest, r.InHand)
	m.kinds[kind] = times
}

// labelOf returns the label under which a kind is timed. m.mu must be held.
func (m *RunMetrics) labelOf(kind string) string {
	if _, known := m.kinds[kind]; known || len(m.kinds) < maxTimedKinds {
		return kind
	}
	return otherKinds
}

// Dropped counts failed runs without a row in the journal.
func (m *RunMetrics) Dropped(n int64) { m.dropped.Add(float64(n)) }

// slowest returns the times of each kind since the start, the slowest kind first.
func (m *RunMetrics) slowest() []kindTimes {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Values(m.kinds), func(a, b kindTimes) int {
		return cmp.Or(cmp.Compare(b.MeanMS(), a.MeanMS()), cmp.Compare(a.Kind, b.Kind))
	})
}
