package registry

import (
	"context"
	"encoding/json"
	"net/url"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxSharedIDs bounds the entries of a shared read, whose ids must fit into a URL.
	maxSharedIDs = 32
	// maxGatherWait bounds the wait for the read before, so that a slow or hanging request delays no other by more.
	maxGatherWait = 10 * time.Millisecond
)

// sharedRead asks in one request which of several entries do not exist. That is the usual result for a new lock.
type sharedRead struct {
	ids []string
	// missing is valid when done is closed. It has only what CouchDB has confirmed.
	missing map[string]bool
	done    chan struct{}
}

// sharedReads gathers the lookups that arrive while a read is in flight.
type sharedReads struct {
	mu sync.Mutex
	// gathering is not sent yet. A lookup joins no other read, since it must see every write from before its call.
	gathering *sharedRead
	// latest is the read that was created last.
	latest *sharedRead
}

// join adds an entry to the next read. The caller that gets first must send the read. before is then the previous read, or nil.
func (s *sharedReads) join(id string) (read, before *sharedRead, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if first = s.gathering == nil || len(s.gathering.ids) == maxSharedIDs; first {
		before, s.gathering = s.latest, &sharedRead{done: make(chan struct{})}
		s.latest = s.gathering
	}
	s.gathering.ids = append(s.gathering.ids, id)
	return s.gathering, before, first
}

// seal lets no further lookup join a read.
func (s *sharedReads) seal(read *sharedRead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gathering == read {
		s.gathering = nil
	}
}

// lookup returns an entry of a server with one replica. Concurrent calls share a request. An entry that this request
// does not show to be missing is read by itself, so no caller gets the failure of another.
func (r *Registry) lookup(ctx context.Context, entry record[document, leaseclient.Registered]) (leaseclient.Registered, error) {
	read, before, first := r.reads.join(entry.id)
	if first {
		before.await(ctx, maxGatherWait)
		r.reads.seal(read)
		if len(read.ids) == 1 {
			defer close(read.done)
			_, known, err := entry.read(ctx)
			return known, err
		}
		read.missing = r.findMissing(ctx, read.ids)
		close(read.done)
	}
	// The other half of the time is for a read of its own.
	if read.await(ctx, r.opts.Timeout/2) && read.missing[entry.id] {
		return entry.none, nil
	}
	_, known, err := entry.read(ctx)
	return known, err
}

// await reports whether a read has ended within the limit. A nil read has.
func (s *sharedRead) await(ctx context.Context, limit time.Duration) bool {
	if s == nil {
		return true
	}
	select {
	case <-s.done:
		return true
	case <-time.After(limit):
	case <-ctx.Done():
	}
	return false
}

// findMissing returns the ids for which CouchDB says that it has no document. It returns none if the request fails.
func (r *Registry) findMissing(ctx context.Context, ids []string) map[string]bool {
	// kivik drops the error of a row.
	var listing struct {
		Rows []struct{ Key, Error string }
	}
	keys, _ := json.Marshal(ids) // strings always have a JSON form
	path := "/" + url.PathEscape(r.opts.Database) + "/_all_docs?keys=" + url.QueryEscape(string(keys))
	if err := r.opts.Couch.GetJSON(ctx, path, &listing); err != nil {
		return nil
	}
	missing := map[string]bool{}
	for _, row := range listing.Rows {
		missing[row.Key] = row.Error == "not_found"
	}
	return missing
}
