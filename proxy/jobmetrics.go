package proxy

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/starintel/fencerider/fence/jobs"
)

// jobMetrics reads the jobs at every scrape. It implements [prometheus.Collector].
type jobMetrics struct {
	all           func() []jobs.Status
	count, oldest *prometheus.Desc
}

// watchJobs adds the metrics of jobs.
func (m *Metrics) watchJobs(all func() []jobs.Status) {
	m.Registry.MustRegister(jobMetrics{
		all:    all,
		count:  prometheus.NewDesc("fencerider_jobs", "Jobs by state: waiting, in_hand, or lost while they may still run.", []string{"state"}, nil),
		oldest: prometheus.NewDesc("fencerider_job_oldest_seconds", "Longest time that a job has been in its state, 0 without one.", []string{"state"}, nil),
	})
}

func (c jobMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- c.count
	out <- c.oldest
}

func (c jobMetrics) Collect(out chan<- prometheus.Metric) {
	count, oldest := map[string]float64{}, map[string]float64{}
	for _, j := range c.all() {
		count[j.State]++
		oldest[j.State] = max(oldest[j.State], float64(j.AgeMS)/1000)
	}
	for _, state := range []string{jobs.Waiting, jobs.InHand, jobs.Lost} {
		out <- prometheus.MustNewConstMetric(c.count, prometheus.GaugeValue, count[state], state)
		out <- prometheus.MustNewConstMetric(c.oldest, prometheus.GaugeValue, oldest[state], state)
	}
}

// maxTimedKinds bounds the kinds of job with a histogram of their own. The rest share otherKinds.
const maxTimedKinds = 20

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

// kindTimes has the times in hand of one kind of job.
type kindTimes struct {
	Kind           string
	Runs           int64
	Total, Longest time.Duration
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
	if m.kinds[r.Kind].Runs == 0 && len(m.kinds) >= maxTimedKinds {
		r.Kind = otherKinds
	}
	k := m.kinds[r.Kind]
	m.kinds[r.Kind] = kindTimes{r.Kind, k.Runs + 1, k.Total + r.InHand, max(k.Longest, r.InHand)}
	m.inHand.WithLabelValues(r.Kind).Observe(r.InHand.Seconds())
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
