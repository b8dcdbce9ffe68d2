package docwrite

import (
	"crypto/sha256"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxCached bounds the revisions that are remembered.
	maxCached = 4096
	// freshFor is how long the cache trusts that a revision is still the winner that CouchDB has
	// shown.
	freshFor = 10 * time.Second
	// missingFor is how long the cache trusts that a document has never been written.
	missingFor = 2 * time.Second
	// rolesFor is how long the cache trusts the roles of a login.
	rolesFor = time.Minute
)

// Cache remembers revisions with their stamps. The content of a revision never changes, so a stamp
// in the cache is never wrong. The oldest revisions make room for new ones. The cache also
// remembers to whom CouchDB has just shown a revision as the winner, and whom it has just let use a
// database. It is safe for concurrent use.
type Cache struct {
	clock leaseclient.Clock

	mu    sync.Mutex
	known map[CacheKey]*cached
	order []CacheKey
	// said has what CouchDB has lately said to workers.
	said map[topic]statement
}

// topic is what CouchDB has said something about. Without an id it is whether a worker may use the
// database. Without a database it is whether the worker has the role of a writer. With both it is
// whether the document is missing.
type topic struct {
	user         [sha256.Size]byte
	database, id string
}

// statement is what CouchDB has said, and until when it counts.
type statement struct {
	yes   bool
	until time.Duration
}

// CacheKey names a revision of a document, and the path at which its stamp was looked for. A policy can
// change that path.
type CacheKey struct {
	Database, ID string
	Rev          request.Revision
	Member       policy.StampPath
}

// cached is the cached data of one revision.
type cached struct {
	stamp *fence.Stamp
	// shown is when CouchDB has last shown the revision as the winner. user is the worker that has
	// seen it.
	shown time.Duration
	user  [sha256.Size]byte
}

// NewCache returns an empty cache.
func NewCache() *Cache {
	return &Cache{clock: leaseclient.SystemClock(), known: make(map[CacheKey]*cached), said: make(map[topic]statement)}
}

// digestOf returns a digest of headers, so that no credentials are kept. It leaves out
// headers that identify a single request.
func digestOf(header http.Header) [sha256.Size]byte {
	names := make([]string, 0, 16)
	for name := range header {
		if !slices.Contains(perRequest, name) {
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

// get returns the stamp of a revision, and whether the revision is known. A known revision can have no
// stamp.
func (c *Cache) get(key CacheKey) (*fence.Stamp, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.known[key]; e != nil {
		return e.stamp, true
	}
	return nil, false
}

// fresh returns the stamp of a revision that CouchDB has just shown to the same worker as the
// winner. A write that replaces this revision needs no further question. CouchDB has let the worker
// read the document, and refuses the write where the revision has been replaced.
func (c *Cache) fresh(key CacheKey, login http.Header) (*fence.Stamp, bool) {
	c.mu.Lock()
	e := c.known[key]
	c.mu.Unlock()
	if e == nil || e.shown == 0 || c.clock.Boot()-e.shown > freshFor || e.user != digestOf(login) {
		return nil, false
	}
	return e.stamp, true
}

// hear remembers a statement for a time.
func (c *Cache) hear(t topic, yes bool, keep time.Duration) {
	t.database, t.id = strings.Clone(t.database), strings.Clone(t.id)
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.said) >= maxCached {
		clear(c.said)
	}
	c.said[t] = statement{yes, c.clock.Boot() + keep}
}

// heard returns a statement that still counts. A statement about a document counts once, since the
// write that asks for it changes the document.
func (c *Cache) heard(t topic) (yes, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, known := c.said[t]
	if t.id != "" {
		delete(c.said, t)
	}
	return s.yes, known && c.clock.Boot() <= s.until
}

// admit remembers that CouchDB has let a worker use a database.
func (c *Cache) admit(database string, login http.Header) {
	c.hear(topic{user: digestOf(login), database: database}, true, freshFor)
}

// Admitted reports whether CouchDB has just let the same worker use a database.
func (c *Cache) Admitted(database string, login http.Header) bool {
	_, known := c.heard(topic{user: digestOf(login), database: database})
	return known
}

// ShownMissing remembers that CouchDB has told a worker that a document has never been written.
func (c *Cache) ShownMissing(database, id string, login http.Header) {
	if len(database)+len(id) <= leaseclient.MaxTargetBytes {
		c.hear(topic{digestOf(login), database, id}, true, missingFor)
	}
}

// Put remembers the stamp of a revision.
func (c *Cache) Put(key CacheKey, s *fence.Stamp) { c.put(key, &cached{stamp: s}, false) }

// Shown remembers that CouchDB has shown a revision to a worker as the winner.
func (c *Cache) Shown(key CacheKey, s *fence.Stamp, login http.Header) {
	c.put(key, &cached{stamp: s, shown: c.clock.Boot(), user: digestOf(login)}, true)
}

// ShownAgain is [Cache.Shown] for a revision whose stamp is known. It returns false where it is not.
func (c *Cache) ShownAgain(key CacheKey, login http.Header) bool {
	s, known := c.get(key)
	if known {
		c.Shown(key, s, login)
	}
	return known
}

// put adds an entry. Entries are replaced and never changed.
func (c *Cache) put(key CacheKey, e *cached, replace bool) {
	if key.Rev.None() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.known[key]; ok {
		if replace {
			c.known[key] = e
		}
		return
	}
	if len(c.order) >= maxCached {
		drop := c.order[:maxCached/4]
		for _, k := range drop {
			delete(c.known, k)
		}
		c.order = slices.Delete(c.order, 0, len(drop))
	}
	// The names may be parts of a long text, which the cache must not keep.
	key.Database, key.ID = strings.Clone(key.Database), strings.Clone(key.ID)
	c.known[key] = e
	c.order = append(c.order, key)
}
