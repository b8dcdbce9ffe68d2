package docwrite

import (
	"sync"
	"time"
)

// Bounds of a shared request.
const (
	// sharePatience is the longest time that a call waits for the request before it. It is
	// several times what CouchDB takes.
	sharePatience = 50 * time.Millisecond
	// shareCalls and shareBytes bound what one request carries. A call that is larger by
	// itself goes alone.
	shareCalls = 64
	shareBytes = 1 << 20
)

// sharing lets several calls share one request to CouchDB. A call that finds no request of its key
// under way sends one at once. Further calls wait until that request has ended, or for
// [sharePatience], and then share the next one. It is safe for concurrent use.
type sharing[T any] struct {
	mu sync.Mutex
	// latest has the group of each key that was begun last, until its request has ended.
	latest map[shareKey]*shareGroup[T]
}

// shareKey is what the calls of one request must have in common: the database, and the headers.
type shareKey struct {
	database string
	header   [32]byte
}

// shareGroup has the calls of one request. Its first call sends it.
type shareGroup[T any] struct {
	items []*T
	size  int
	sent  bool
	ended chan struct{}
}

// do calls send with the item, alone or in a group, in this call or in another one. send sets the
// results in the items.
func (s *sharing[T]) do(key shareKey, item *T, size int, send func(group []*T)) {
	g, before := s.join(key, item, size)
	if g == before {
		<-g.ended
		return
	}
	defer s.end(key, g)
	if before != nil {
		select {
		case <-before.ended:
		case <-time.After(sharePatience):
		}
	}
	s.mu.Lock()
	g.sent = true
	s.mu.Unlock()
	send(g.items)
}

// join adds an item to the latest group, or begins a new one. before is the group that was the latest.
func (s *sharing[T]) join(key shareKey, item *T, size int) (g, before *shareGroup[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == nil {
		s.latest = make(map[shareKey]*shareGroup[T])
	}
	before = s.latest[key]
	if g = before; g == nil || g.sent || len(g.items) == shareCalls || g.size+size > shareBytes {
		g = &shareGroup[T]{ended: make(chan struct{})}
		s.latest[key] = g
	}
	g.items, g.size = append(g.items, item), g.size+size
	return g, before
}

// end tells the calls of a group, and the next group, that the request has ended.
func (s *sharing[T]) end(key shareKey, g *shareGroup[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(g.ended)
	if s.latest[key] == g {
		delete(s.latest, key)
	}
}
