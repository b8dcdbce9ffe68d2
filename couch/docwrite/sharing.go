package docwrite

import (
	"sync"
	"time"
)

// Limits on combining several calls into one CouchDB request.
const (
	// maxShareWait is the longest that a group of calls waits for the previous request to finish.
	// It is several times CouchDB's typical response time.
	maxShareWait = 50 * time.Millisecond
	// maxSharedCalls and maxSharedBytes limit the number of calls and the total size of one shared
	// request. A call larger than maxSharedBytes is sent alone.
	maxSharedCalls = 64
	maxSharedBytes = 1 << 20
)

// sharedRequests batches concurrent calls into shared requests to CouchDB. A call is sent
// immediately if no request with the same [shareKey] is in flight. Otherwise calls accumulate until
// that request finishes or [maxShareWait] passes, and are then sent together. It is safe for
// concurrent use.
type sharedRequests[T any] struct {
	mu sync.Mutex
	// latest holds the most recent group of calls for each shareKey. An entry is removed when its
	// request finishes.
	latest map[shareKey]*requestGroup[T]
}

// shareKey holds the values that calls must have in common to share a request: the database and a
// digest of the headers.
type shareKey struct {
	Database string
	Header   [32]byte
}

// requestGroup is a batch of calls that share one request. The first call to join the group sends
// the request.
type requestGroup[T any] struct {
	items []*T
	size  int
	sent  bool
	ended chan struct{}
}

// Do adds item to a group and returns once send has processed that group. Only the group's first
// caller runs send, which must store the results in the items.
func (s *sharedRequests[T]) Do(key shareKey, item *T, size int, send func(group []*T)) {
	g, before := s.join(key, item, size)
	if g == before {
		<-g.ended
		return
	}
	defer s.end(key, g)
	if before != nil {
		select {
		case <-before.ended:
		case <-time.After(maxShareWait):
		}
	}
	s.mu.Lock()
	g.sent = true
	s.mu.Unlock()
	send(g.items)
}

// join adds item to the latest group, or starts a new group if the latest is full or already sent.
// before is the group that was the latest when join was called, so g == before means that item
// joined an existing group.
func (s *sharedRequests[T]) join(key shareKey, item *T, size int) (g, before *requestGroup[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == nil {
		s.latest = make(map[shareKey]*requestGroup[T])
	}
	before = s.latest[key]
	if g = before; g == nil || g.sent || len(g.items) == maxSharedCalls || g.size+size > maxSharedBytes {
		g = &requestGroup[T]{ended: make(chan struct{})}
		s.latest[key] = g
	}
	g.items, g.size = append(g.items, item), g.size+size
	return g, before
}

// end marks a group's request as finished, which wakes both the group's own callers and the next
// group.
func (s *sharedRequests[T]) end(key shareKey, g *requestGroup[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(g.ended)
	if s.latest[key] == g {
		delete(s.latest, key)
	}
}
