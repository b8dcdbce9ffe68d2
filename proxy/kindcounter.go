package proxy

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// Producers choose the kinds of jobs, so only maxKindLabels of them become labels. The rest share otherKinds.
const (
	maxKindLabels = 100
	otherKinds    = "(other)"
)

// kindCounter counts jobs by their kind. It is safe for concurrent use.
type kindCounter struct {
	vec *prometheus.CounterVec

	mu   sync.Mutex
	seen map[string]bool
}

// count counts a job, and reports whether it is the first under its label.
func (c *kindCounter) count(kind string) (first bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.seen[kind] && len(c.seen) >= maxKindLabels {
		kind = otherKinds
	}
	first, c.seen[kind] = !c.seen[kind], true
	c.vec.WithLabelValues(kind).Inc()
	return first
}
