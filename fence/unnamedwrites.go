package fence

import (
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// maxUnnamedSources bounds the sources of unnamed writes that a [NameWatch] remembers.
	maxUnnamedSources = 5
	// maxPlaceBytes is the longest name of an exchange, and longer than that of any database.
	maxPlaceBytes = 255
)

// The adapters of an [UnnamedSource].
const (
	AdapterCouch  = "couch"
	AdapterRabbit = "rabbit"
)

// UnnamedSource says where to look for the code that forgets to name its lease.
type UnnamedSource struct {
	Adapter string `json:"adapter"`
	// Place is the database or the exchange.
	Place string `json:"place"`
	// Kind is that of the job; empty if it is unknown.
	Kind string `json:"kind,omitempty"`
}

// UnnamedWrites counts the unnamed writes of one source, since that source was last forgotten.
type UnnamedWrites struct {
	UnnamedSource
	Count uint64 `json:"count"`
	// At is the time of the latest write.
	At time.Time `json:"at"`
}

// String returns a text such as "database orders".
func (s UnnamedSource) String() string {
	switch {
	case s.Adapter == AdapterCouch:
		return "database " + s.Place
	case s.Place == "":
		return "the default exchange"
	}
	return "exchange " + s.Place
}

// unnamedCounts counts the unnamed writes. It is safe for concurrent use.
type unnamedCounts struct {
	mu        sync.Mutex
	documents uint64
	messages  uint64
	// latest has the newest first.
	latest []UnnamedWrites
}

func (c *unnamedCounts) add(source UnnamedSource) {
	source.Place = source.Place[:min(len(source.Place), maxPlaceBytes)]
	c.mu.Lock()
	defer c.mu.Unlock()
	if source.Adapter == AdapterCouch {
		c.documents++
	} else {
		c.messages++
	}

	var writes UnnamedWrites
	if i := slices.IndexFunc(c.latest, func(w UnnamedWrites) bool { return w.UnnamedSource == source }); i >= 0 {
		writes = c.latest[i]
		c.latest = slices.Delete(c.latest, i, i+1)
	} else {
		source.Place = strings.Clone(source.Place) // the name may be a part of a large request
		writes.UnnamedSource = source
		c.latest = c.latest[:min(len(c.latest), maxUnnamedSources-1)]
	}
	writes.Count++
	writes.At = time.Now().UTC().Truncate(time.Second)
	c.latest = slices.Insert(c.latest, 0, writes)
}

// Unnamed returns the count of [NameWatch.NoteUnnamed].
func (w *NameWatch) Unnamed() uint64 { return w.UnnamedOf(AdapterCouch) + w.UnnamedOf(AdapterRabbit) }

// UnnamedOf is [NameWatch.Unnamed] for one adapter.
func (w *NameWatch) UnnamedOf(adapter string) uint64 {
	if w == nil {
		return 0
	}
	w.unnamed.mu.Lock()
	defer w.unnamed.mu.Unlock()
	if adapter == AdapterCouch {
		return w.unnamed.documents
	}
	return w.unnamed.messages
}

// LatestUnnamed returns the latest sources of unnamed writes, the newest first.
func (w *NameWatch) LatestUnnamed() []UnnamedWrites {
	if w == nil {
		return nil
	}
	w.unnamed.mu.Lock()
	defer w.unnamed.mu.Unlock()
	return slices.Clone(w.unnamed.latest)
}
