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
	// maxCached bounds the entries of the cache.
	maxCached = 4096
	// winnerTTL is how long the cache assumes that a revision which CouchDB has returned is still the winner, and
	// that a database keeps its number of replicas.
	winnerTTL = 10 * time.Second
	// missingTTL is how long the cache trusts that a document has never been written.
	missingTTL = 2 * time.Second
	// rolesTTL is how long the cache trusts the roles of a login.
	rolesTTL = time.Minute
)

// Cache has recent results of CouchDB for each login: winners, access to databases, and roles. It is safe for
// concurrent use.
type Cache struct {
	clock leaseclient.Clock

	mu      sync.Mutex
	entries map[cacheKey]cacheEntry
}

// cacheKey has four forms. With user and database, the entry says that the user may use the database. With only the
// user, the entry has the user's role. With all fields, the entry has the winner of a document. With only the
// database, the entry has the layout of the database.
type cacheKey struct {
	user         [sha256.Size]byte
	database, id string
	stampPath    policy.StampPath
}

// cacheEntry is one result of CouchDB, with the boot time at which it expires.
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

// headerDigest returns a digest of headers, so that no credentials are kept. It leaves out
// headers that identify a single request.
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

// put adds an entry that expires after keep.
func (c *Cache) put(t cacheKey, s cacheEntry, keep time.Duration) {
	// The names may be substrings of a large request, which the cache must not keep alive.
	t.database, t.id = strings.Clone(t.database), strings.Clone(t.id)
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.entries) >= maxCached {
		clear(c.entries)
	}
	s.until = c.clock.Boot() + keep
	c.entries[t] = s
}

// get returns an entry that has not expired. It removes the entry of a document, since the caller is about to change
// that document.
func (c *Cache) get(t cacheKey) (cacheEntry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, known := c.entries[t]
	if t.id != "" {
		delete(c.entries, t)
	}
	return s, known && c.clock.Boot() <= s.until
}

// recordAccess remembers that CouchDB has let a worker use a database.
func (c *Cache) recordAccess(database string, login http.Header) {
	c.put(cacheKey{user: headerDigest(login), database: database}, cacheEntry{}, winnerTTL)
}

// HasAccess reports whether CouchDB has just let the same worker use a database.
func (c *Cache) HasAccess(database string, login http.Header) bool {
	_, known := c.get(cacheKey{user: headerDigest(login), database: database})
	return known
}

// RecordRead caches the winner that a worker has just read, or the fact that the document has never been written. The
// worker's next write of the document then needs no read: CouchDB has checked the worker's access, and a single replica
// refuses the write if the winner has changed.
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
