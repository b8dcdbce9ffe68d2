package docwrite

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
)

const (
	// maxFailures bounds the error responses to the settlement of one commit.
	maxFailures = 10
	// maxFailureDuration is how long the settlement of one commit may fail in any way while CouchDB responds to other requests.
	maxFailureDuration = time.Minute
	// maxTrackedCommits bounds the commits whose failures are counted.
	maxTrackedCommits = 10_000
	// shortTimeout bounds the health check of CouchDB, and the last attempt at a barrier.
	shortTimeout = 2 * time.Second
)

// failureTracker counts the failures of settlement, so that no commit blocks its lock for ever. It is safe for
// concurrent use.
type failureTracker struct {
	mu      sync.Mutex
	failing map[string]failureStats
}

// failureStats records the failed settlements of one commit.
type failureStats struct {
	first, last time.Time
	errors      int
}

// exhausted reports whether a commit has failed often or long enough.
func (p *failureTracker) exhausted(commitID string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := p.failing[commitID]
	return f.errors >= maxFailures || f.last.Sub(f.first) >= maxFailureDuration
}

// record adds a failure. fromCouchDB is set for an error response of CouchDB itself.
func (p *failureTracker) record(commitID string, fromCouchDB bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failing == nil || len(p.failing) >= maxTrackedCommits {
		p.failing = make(map[string]failureStats)
	}
	f, known := p.failing[commitID]
	f.last = time.Now()
	if !known {
		f.first = f.last
	}
	if fromCouchDB {
		f.errors++
	}
	p.failing[commitID] = f
}

// forget removes the failures of a commit.
func (p *failureTracker) forget(commitID string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.failing, commitID)
}

// recordFailure counts a failure of settlement. An outage of CouchDB does not count, since no other write
// would succeed either.
func (e *Replayer) recordFailure(ctx context.Context, commitID string, err error) {
	if errors.Is(err, fence.ErrClaimLate) || errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	if a, ok := errors.AsType[*ResponseError](err); ok && !isUnavailableStatus(a.Status) {
		e.failures.record(commitID, true)
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shortTimeout)
	defer cancel()
	if a, err := e.Client.Get(ctx, http.MethodGet, request.Target{Segments: []string{"_up"}}, e.Login); err != nil || isUnavailableStatus(a.Status) {
		e.failures.forget(commitID)
		return
	}
	e.failures.record(commitID, false)
}

// isUnavailableStatus reports whether a status says that CouchDB is temporarily unavailable.
func isUnavailableStatus(status int) bool {
	switch status {
	case http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusTooEarly, http.StatusServiceUnavailable,
		http.StatusBadGateway, http.StatusGatewayTimeout:
		return true
	}
	return false
}
