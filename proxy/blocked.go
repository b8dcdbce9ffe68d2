package proxy

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/starintel/fencerider/proxy/control"
)

// Limits on how many blocked locks appear in the status and in the metrics. The locks that have
// been blocked the longest are shown.
const (
	maxBlockedShown  = 100
	maxBlockedSeries = 10
)

// blockedLocks returns up to limit locks whose new writes are blocked, sorted with the longest wait
// first.
func blockedLocks(gate Gate, limit int) []control.BlockedLock {
	out := []control.BlockedLock{}
	all := gate.Blocked()
	for _, b := range all[:min(len(all), limit)] {
		out = append(out, control.BlockedLock{
			TargetID: b.Identity.TargetID, LockKey: b.LockKey, WaitingMS: b.Time.Milliseconds(), WaitsFor: b.For, Cause: b.For.Text(),
			Identity: b.Identity,
		})
	}
	return out
}

// blockedSeries is a Prometheus collector that reads the blocked locks at every scrape, so that a
// lock's time series disappears as soon as the lock is unblocked.
type blockedSeries struct {
	gate Gate
	desc *prometheus.Desc
}

// watchBlocked registers the metric that reports how long the gate's locks have been blocked.
func (m *Metrics) watchBlocked(gate Gate) {
	m.Registry.MustRegister(blockedSeries{gate, prometheus.NewDesc("fencerider_lock_blocked_seconds",
		"How long new writes to a key have been blocked, by lock key and cause. Only this sidecar's ten longest waits are reported.",
		[]string{"lock_key", "waits_for"}, nil)})
}

// Describe implements [prometheus.Collector].
func (s blockedSeries) Describe(to chan<- *prometheus.Desc) { to <- s.desc }

// Collect implements [prometheus.Collector].
func (s blockedSeries) Collect(to chan<- prometheus.Metric) {
	for _, b := range blockedLocks(s.gate, maxBlockedSeries) {
		to <- prometheus.MustNewConstMetric(s.desc, prometheus.GaugeValue, float64(b.WaitingMS)/1000, b.LockKey, string(b.WaitsFor))
	}
}
