package proxy

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/starintel/fencerider/fence/jobs"
)

// jobMetrics is a [prometheus.Collector] that computes the number and age of jobs in each state at
// every scrape.
type jobMetrics struct {
	all           func() []jobs.Status
	count, oldest *prometheus.Desc
}

// watchJobs registers the gauges for the number and age of jobs in each state.
func (m *Metrics) watchJobs(all func() []jobs.Status) {
	m.Registry.MustRegister(jobMetrics{
		all: all,
		count: prometheus.NewDesc("fencerider_jobs",
			"Current jobs, by state: waiting (not yet delivered), in_hand (delivered to the worker and unacknowledged), "+
				"or lost (a stale attempt that may still be running).", []string{"state"}, nil),
		oldest: prometheus.NewDesc("fencerider_job_oldest_seconds",
			"Longest time that any current job has spent in each state, or 0 if no job is in that state.", []string{"state"}, nil),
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
