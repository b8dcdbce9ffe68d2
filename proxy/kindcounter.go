package proxy

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// Job kinds are chosen by producers, so their number is unbounded. To limit label cardinality, only
// the first maxKindLabels kinds get their own label, and the rest are counted under otherKinds.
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

// count increments the counter for a job kind. It reports whether this is the first job counted
// under that label.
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
