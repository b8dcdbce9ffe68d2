// Package sharing lets calls that wait at the same time share one request to CouchDB.
package sharing

import (
	"sync"
	"time"
)

// Bounds of a shared request.
const (
	// patience is the longest time that a call waits for the request before it. It is
	// several times what CouchDB takes.
	patience = 50 * time.Millisecond
	// maxCalls and maxBytes bound what one request carries. A call that is larger by
	// itself goes alone.
	maxCalls = 64
	maxBytes = 1 << 20
)

// Requests lets several calls share one request to CouchDB. A call that finds no request of its key
// under way sends one at once. Further calls wait until that request has ended, or for
// [patience], and then share the next one. It is safe for concurrent use.
type Requests[T any] struct {
	mu sync.Mutex
	// latest has the group of each key that was begun last, until its request has ended.
	latest map[Key]*request[T]
}

// Key is what the calls of one request must have in common: the database, and the headers.
type Key struct {
	Database string
	Header   [32]byte
}

// request has the calls of one request. Its first call sends it.
type request[T any] struct {
	items []*T
	size  int
	sent  bool
	ended chan struct{}
}

// Do calls send with the item, alone or in a group, in this call or in another one. send sets the
// results in the items.
func (s *Requests[T]) Do(key Key, item *T, size int, send func(group []*T)) {
	g, before := s.join(key, item, size)
	if g == before {
		<-g.ended
		return
	}
	defer s.end(key, g)
	if before != nil {
		select {
		case <-before.ended:
		case <-time.After(patience):
		}
	}
	s.mu.Lock()
	g.sent = true
	s.mu.Unlock()
	send(g.items)
}

// join adds an item to the latest group, or begins a new one. before is the group that was the latest.
func (s *Requests[T]) join(key Key, item *T, size int) (g, before *request[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == nil {
		s.latest = make(map[Key]*request[T])
	}
	before = s.latest[key]
	if g = before; g == nil || g.sent || len(g.items) == maxCalls || g.size+size > maxBytes {
		g = &request[T]{ended: make(chan struct{})}
		s.latest[key] = g
	}
	g.items, g.size = append(g.items, item), g.size+size
	return g, before
}

// end tells the calls of a group, and the next group, that the request has ended.
func (s *Requests[T]) end(key Key, g *request[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(g.ended)
	if s.latest[key] == g {
		delete(s.latest, key)
	}
}
