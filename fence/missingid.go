package fence

import (
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// maxMissingIDSources limits how many sources of writes without a lease ID a [LeaseIDMonitor]
	// remembers.
	maxMissingIDSources = 5
	// maxDestinationBytes is the length to which database and exchange names are truncated. It is
	// the maximum length of an exchange name, and exceeds that of a database name.
	maxDestinationBytes = 255
)

// The values of [MissingIDSource].Adapter.
const (
	AdapterCouch  = "couch"
	AdapterRabbit = "rabbit"
)

// MissingIDSource describes the destination and job kind of writes without a lease ID, to help a
// developer find the code that omits the ID.
type MissingIDSource struct {
	Adapter string `json:"adapter"`
	// Place is the name of the database or exchange that was written to.
	Place string `json:"place"`
	// Kind is the kind of job that made the write, such as a task name, or empty if unknown.
	Kind string `json:"kind,omitempty"`
}

// MissingIDWrites counts the writes without a lease ID from one source. The count restarts if the
// source is evicted from the list of recent sources.
type MissingIDWrites struct {
	MissingIDSource
	Count uint64 `json:"count"`
	// At is the time of the latest write.
	At time.Time `json:"at"`
}

// String describes the destination of the writes, for example "database orders".
func (s MissingIDSource) String() string {
	switch {
	case s.Adapter == AdapterCouch:
		return "database " + s.Place
	case s.Place == "":
		return "the default exchange"
	}
	return "exchange " + s.Place
}

// missingIDCounts counts the writes that carry no lease ID. It is safe for concurrent use.
type missingIDCounts struct {
	mu        sync.Mutex
	documents uint64
	messages  uint64
	// latest lists the most recent sources of writes without a lease ID, newest first.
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
		source.Place = strings.Clone(source.Place) // don't retain a large request that the name may be a substring of
		writes.MissingIDSource = source
		c.latest = c.latest[:min(len(c.latest), maxMissingIDSources-1)]
	}
	writes.Count++
	writes.At = time.Now().UTC().Truncate(time.Second)
	c.latest = slices.Insert(c.latest, 0, writes)
}

// MissingIDCount returns the total number of fenced writes that carried no lease ID.
func (w *LeaseIDMonitor) MissingIDCount() uint64 {
	return w.MissingIDCountOf(AdapterCouch) + w.MissingIDCountOf(AdapterRabbit)
}

// MissingIDCountOf returns the number of fenced writes without a lease ID that passed through one
// adapter, [AdapterCouch] or [AdapterRabbit].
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

// LatestMissingID returns the most recent sources of writes without a lease ID, newest first.
func (w *LeaseIDMonitor) LatestMissingID() []MissingIDWrites {
	if w == nil {
		return nil
	}
	w.missing.mu.Lock()
	defer w.missing.mu.Unlock()
	return slices.Clone(w.missing.latest)
}
