package docwrite

import (
	"crypto/sha256"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxCached is the maximum number of cache entries. The whole cache is cleared when it is full.
	maxCached = 4096
	// winnerTTL is how long a revision that CouchDB returned is assumed to still be the winning
	// revision. It also applies to a database's cached replica count and to a user's cached access
	// to the database.
	winnerTTL = 10 * time.Second
	// missingTTL is how long the cache remembers that a document has never been written.
	missingTTL = 2 * time.Second
	// rolesTTL is how long a CouchDB user's roles are cached.
	rolesTTL = time.Minute
)

// Cache holds recent results from CouchDB for each set of credentials: winning revisions, database
// access and roles. It saves requests before a write, and is safe for concurrent use.
type Cache struct {
	clock leaseclient.Clock

	mu      sync.Mutex
	entries map[cacheKey]cacheEntry
}

// cacheKey identifies a cache entry. The fields that are set determine what the entry holds:
//
//   - user and database: the fact that the user has access to the database.
//   - user only: whether the user's roles allow writing.
//   - database only: the database's node and replica counts.
//   - all fields: the winning revision of a document.
type cacheKey struct {
	user         [sha256.Size]byte
	database, id string
	stampPath    policy.StampPath
}

// cacheEntry is one cached result from CouchDB. It expires at until, which is measured as time
// since boot.
type cacheEntry struct {
	mayWrite bool
	layout   layout
	winner   *Document
	until    time.Duration
}

// NewCache returns an empty cache.
func NewCache() *Cache {
	return &Cache{clock: leaseclient.SystemClock(), entries: make(map[cacheKey]cacheEntry)}
}

// headerDigest hashes request headers, so that callers can be told apart without storing their
// credentials. Headers that differ for every request, such as trace IDs, are ignored.
func headerDigest(header http.Header) [sha256.Size]byte {
	names := make([]string, 0, 16)
	for name := range header {
		if !slices.Contains(perRequestHeaders, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	text := make([]byte, 0, 512)
	for _, name := range names {
		for _, v := range header[name] {
			text = append(append(text, name...), 0)
			text = append(append(text, v...), 0)
		}
	}
	return sha256.Sum256(text)
}

// put adds a cache entry that expires after the duration keep.
func (c *Cache) put(t cacheKey, s cacheEntry, keep time.Duration) {
	// Copy the strings: they may be substrings of a large request, which the cache would otherwise
	// keep in memory.
	t.database, t.id = strings.Clone(t.database), strings.Clone(t.id)
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.entries) >= maxCached {
		clear(c.entries)
	}
	s.until = c.clock.Boot() + keep
	c.entries[t] = s
}

// get returns the entry for t and reports whether it exists and is unexpired. A document's entry is
// removed as it is read, because the caller is about to change that document.
func (c *Cache) get(t cacheKey) (cacheEntry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, known := c.entries[t]
	if t.id != "" {
		delete(c.entries, t)
	}
	return s, known && c.clock.Boot() <= s.until
}

// recordAccess caches the fact that CouchDB has granted these credentials access to the database.
func (c *Cache) recordAccess(database string, login http.Header) {
	c.put(cacheKey{user: headerDigest(login), database: database}, cacheEntry{}, winnerTTL)
}

// HasAccess reports whether CouchDB has recently (within winnerTTL) granted these credentials
// access to the database.
func (c *Cache) HasAccess(database string, login http.Header) bool {
	_, known := c.get(cacheKey{user: headerDigest(login), database: database})
	return known
}

// RecordRead caches the winning revision that a worker has just read, or the fact that the document
// has never been written. The worker's next write to the document can then skip its own read. This
// is safe for a database with one replica: CouchDB has already checked the worker's access, and
// will refuse the write if the winning revision has changed.
func (c *Cache) RecordRead(database, id string, stampPath policy.StampPath, login http.Header, winner Document) {
	keep := winnerTTL
	if !winner.Exists {
		keep = missingTTL
	}
	winner.Body = nil
	if len(database)+len(id) <= leaseclient.MaxTargetBytes {
		c.put(cacheKey{headerDigest(login), database, id, stampPath}, cacheEntry{winner: &winner}, keep)
	}
}
