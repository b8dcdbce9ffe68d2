package proxy

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// The status and the metrics name so many blocked locks, those with the longest waits.
const (
	maxBlockedShown  = 100
	maxBlockedSeries = 10
)

// blockedLock is a lock whose new writes wait, as the status shows it.
type blockedLock struct {
	TargetID  string     `json:"target_id"`
	LockKey   string     `json:"lock_key"`
	WaitingMS int64      `json:"waiting_ms"`
	WaitsFor  fence.Wait `json:"waits_for"`
	Cause     string     `json:"cause"`
	identity  leaseclient.Identity
}

// blockedLocks returns the blocked locks of a gate, the longest wait first.
func blockedLocks(gate Gate, limit int) []blockedLock {
	out := []blockedLock{}
	if g, ok := gate.(interface{ Blocked() []fence.Blocked }); ok {
		all := g.Blocked()
		for _, b := range all[:min(len(all), limit)] {
			out = append(out, blockedLock{b.Identity.TargetID, b.LockKey, b.Time.Milliseconds(), b.For, b.For.Text(), b.Identity})
		}
	}
	return out
}

// blockedSeries reads the blocked locks at every scrape, so a series ends with its wait.
type blockedSeries struct {
	gate Gate
	desc *prometheus.Desc
}

// watchBlocked adds the blocked locks of a gate.
func (m *Metrics) watchBlocked(gate Gate) {
	m.Registry.MustRegister(blockedSeries{gate, prometheus.NewDesc("fencerider_lock_blocked_seconds",
		"How long new writes of a lock have waited, by lock and cause; the ten longest waits of this sidecar.", []string{"lock_key", "waits_for"}, nil)})
}

// Describe implements [prometheus.Collector].
func (s blockedSeries) Describe(to chan<- *prometheus.Desc) { to <- s.desc }

// Collect implements [prometheus.Collector].
func (s blockedSeries) Collect(to chan<- prometheus.Metric) {
	for _, b := range blockedLocks(s.gate, maxBlockedSeries) {
		to <- prometheus.MustNewConstMetric(s.desc, prometheus.GaugeValue, float64(b.WaitingMS)/1000, b.LockKey, string(b.WaitsFor))
	}
}
