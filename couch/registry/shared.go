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
	// maxSharedIDs is the maximum number of entries in one batched lookup. It is small because the
	// IDs must fit in a URL.
	maxSharedIDs = 32
	// maxGatherWait is the longest that a batch of lookups waits for the previous batch, so that a
	// slow or hung request can't delay other lookups by more than this.
	maxGatherWait = 10 * time.Millisecond
)

// sharedRead is a batch of lookups that uses one request to find out which registry entries don't
// exist. A missing entry is the usual result for a new lock.
type sharedRead struct {
	ids []string
	// missing is true for each ID that CouchDB has confirmed doesn't exist. It may be read only
	// after done is closed.
	missing map[string]bool
	done    chan struct{}
}

// sharedReads batches the registry lookups that arrive while another read is in flight.
type sharedReads struct {
	mu sync.Mutex
	// gathering is the batch that hasn't been sent yet. A lookup never joins a batch that is
	// already in flight, because it must see every write that completed before the lookup started.
	gathering *sharedRead
	// latest is the most recently created batch, which the next batch waits for.
	latest *sharedRead
}

// join adds id to the batch that will be sent next. If that starts a new batch, first is true, the
// caller must send the batch, and before is the previous batch or nil.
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

// seal closes a batch, so that later lookups start a new one.
func (s *sharedReads) seal(read *sharedRead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gathering == read {
		s.gathering = nil
	}
}

// lookup reads a registry entry from a server with one replica. Concurrent calls share a request
// that checks which entries are missing. Any entry that isn't confirmed as missing is then read
// individually, so one caller's failure never affects another.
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
	// Wait at most half the timeout for the shared request, which leaves time to read the entry
	// individually.
	if read.await(ctx, r.opts.Timeout/2) && read.missing[entry.id] {
		return entry.none, nil
	}
	_, known, err := entry.read(ctx)
	return known, err
}

// await waits up to limit for the read to finish, and reports whether it did. A nil read counts as
// finished.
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

// findMissing reports, for each ID, whether CouchDB confirms that no such document exists. It
// returns nil if the request fails.
func (r *Registry) findMissing(ctx context.Context, ids []string) map[string]bool {
	// Decode the response directly, because kivik discards the "error" field of each row.
	var listing struct {
		Rows []struct{ Key, Error string }
	}
	keys, _ := json.Marshal(ids) // marshaling strings can't fail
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
