package fence

import (
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// maxMissingIDSources bounds the sources of unnamed writes that a [LeaseIDMonitor] remembers.
	maxMissingIDSources = 5
	// maxDestinationBytes is the longest name of an exchange, and longer than that of any database.
	maxDestinationBytes = 255
)

// The adapters of an [MissingIDSource].
const (
	AdapterCouch  = "couch"
	AdapterRabbit = "rabbit"
)

// MissingIDSource says where to look for the code that forgets to name its lease.
type MissingIDSource struct {
	Adapter string `json:"adapter"`
	// Place is the database or the exchange.
	Place string `json:"place"`
	// Kind is that of the job; empty if it is unknown.
	Kind string `json:"kind,omitempty"`
}

// MissingIDWrites counts the unnamed writes of one source, since that source was last forgotten.
type MissingIDWrites struct {
	MissingIDSource
	Count uint64 `json:"count"`
	// At is the time of the latest write.
	At time.Time `json:"at"`
}

// String returns a text such as "database orders".
func (s MissingIDSource) String() string {
	switch {
	case s.Adapter == AdapterCouch:
		return "database " + s.Place
	case s.Place == "":
		return "the default exchange"
	}
	return "exchange " + s.Place
}

// missingIDCounts counts the unnamed writes. It is safe for concurrent use.
type missingIDCounts struct {
	mu        sync.Mutex
	documents uint64
	messages  uint64
	// latest has the newest first.
	latest []MissingIDWrites
}

func (c *missingIDCounts) add(source MissingIDSource) {
	source.Place = source.Place[:min(len(source.Place), maxDestinationBytes)]
	c.mu.Lock()
	defer c.mu.Unlock()
	if source.Adapter == AdapterCouch {
		c.documents++
	} else {
		c.messages++
	}

	var writes MissingIDWrites
	if i := slices.IndexFunc(c.latest, func(w MissingIDWrites) bool { return w.MissingIDSource == source }); i >= 0 {
		writes = c.latest[i]
		c.latest = slices.Delete(c.latest, i, i+1)
	} else {
		source.Place = strings.Clone(source.Place) // the name may be a part of a large request
		writes.MissingIDSource = source
		c.latest = c.latest[:min(len(c.latest), maxMissingIDSources-1)]
	}
	writes.Count++
	writes.At = time.Now().UTC().Truncate(time.Second)
	c.latest = slices.Insert(c.latest, 0, writes)
}

// MissingIDCount returns the count of [LeaseIDMonitor.RecordMissingID].
func (w *LeaseIDMonitor) MissingIDCount() uint64 {
	return w.MissingIDCountOf(AdapterCouch) + w.MissingIDCountOf(AdapterRabbit)
}

// MissingIDCountOf is [LeaseIDMonitor.MissingIDCount] for one adapter.
func (w *LeaseIDMonitor) MissingIDCountOf(adapter string) uint64 {
	if w == nil {
		return 0
	}
	w.missing.mu.Lock()
	defer w.missing.mu.Unlock()
	if adapter == AdapterCouch {
		return w.missing.documents
	}
	return w.missing.messages
}

// LatestMissingID returns the latest sources of unnamed writes, the newest first.
func (w *LeaseIDMonitor) LatestMissingID() []MissingIDWrites {
	if w == nil {
		return nil
	}
	w.missing.mu.Lock()
	defer w.missing.mu.Unlock()
	return slices.Clone(w.missing.latest)
}
