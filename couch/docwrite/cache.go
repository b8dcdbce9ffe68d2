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
	// maxCached bounds the statements that are remembered.
	maxCached = 4096
	// freshFor is how long the cache trusts that a revision is still the winner that CouchDB has
	// shown.
	freshFor = 10 * time.Second
	// missingFor is how long the cache trusts that a document has never been written.
	missingFor = 2 * time.Second
	// rolesFor is how long the cache trusts the roles of a login.
	rolesFor = time.Minute
)

// Cache remembers what CouchDB has lately said to workers. It is safe for concurrent use.
type Cache struct {
	clock leaseclient.Clock

	mu   sync.Mutex
	said map[topic]statement
}

// topic is what CouchDB has said something about. Without an id it is whether a worker may use the
// database. Without a database it is whether the worker has the role of a writer. With both it is
// the winner of a document, with the stamp at the path member.
type topic struct {
	user         [sha256.Size]byte
	database, id string
	member       policy.StampPath
}

// statement is what CouchDB has said, and until when it counts.
type statement struct {
	writer bool
	winner *Document
	until  time.Duration
}

// NewCache returns an empty cache.
func NewCache() *Cache {
	return &Cache{clock: leaseclient.SystemClock(), said: make(map[topic]statement)}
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

// hear remembers a statement for a time.
func (c *Cache) hear(t topic, s statement, keep time.Duration) {
	// The names may be parts of a long text, which the cache must not keep.
	t.database, t.id = strings.Clone(t.database), strings.Clone(t.id)
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.said) >= maxCached {
		clear(c.said)
	}
	s.until = c.clock.Boot() + keep
	c.said[t] = s
}

// heard returns a statement that still counts. A statement about a document counts once, since the
// write that asks for it changes the document.
func (c *Cache) heard(t topic) (statement, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, known := c.said[t]
	if t.id != "" {
		delete(c.said, t)
	}
	return s, known && c.clock.Boot() <= s.until
}

// admit remembers that CouchDB has let a worker use a database.
func (c *Cache) admit(database string, login http.Header) {
	c.hear(topic{user: digestOf(login), database: database}, statement{}, freshFor)
}

// Admitted reports whether CouchDB has just let the same worker use a database.
func (c *Cache) Admitted(database string, login http.Header) bool {
	_, known := c.heard(topic{user: digestOf(login), database: database})
	return known
}

// Shown remembers that CouchDB has shown a winner to a worker, or has said that the document has never
// been written. A write over that winner needs no further question: CouchDB has let the worker read the
// document, and refuses the write where the winner has been replaced.
func (c *Cache) Shown(database, id string, member policy.StampPath, login http.Header, winner Document) {
	keep := freshFor
	if !winner.Exists {
		keep = missingFor
	}
	winner.Body = nil
	if len(database)+len(id) <= leaseclient.MaxTargetBytes {
		c.hear(topic{digestOf(login), database, id, member}, statement{winner: &winner}, keep)
	}
}
