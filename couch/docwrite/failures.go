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
	// maxFailures is how many error responses CouchDB may send while the replayer tries to finish
	// one write. After that, the write is quarantined (set aside for an operator).
	maxFailures = 10
	// maxFailureDuration is how long attempts to finish one write may keep failing, for any reason,
	// before the write is quarantined. The clock restarts whenever CouchDB as a whole is
	// unavailable.
	maxFailureDuration = time.Minute
	// maxTrackedCommits is the maximum number of commits whose failures are counted. All counts are
	// reset when it is reached.
	maxTrackedCommits = 10_000
	// shortTimeout is the timeout for CouchDB's health check, and for the final attempt to settle a
	// commit whose retries are exhausted.
	shortTimeout = 2 * time.Second
)

// failureTracker counts failed settlement attempts per commit, so that a commit that can't be
// settled doesn't block its lock forever. It is safe for concurrent use.
type failureTracker struct {
	mu      sync.Mutex
	failing map[string]failureStats
}

// failureStats records when the settlement of one commit first and last failed, and how many error
// responses CouchDB sent.
type failureStats struct {
	first, last time.Time
	errors      int
}

// exhausted reports whether the settlement of a commit has reached maxFailures errors, or has been
// failing for maxFailureDuration.
func (p *failureTracker) exhausted(commitID string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := p.failing[commitID]
	return f.errors >= maxFailures || f.last.Sub(f.first) >= maxFailureDuration
}

// record notes a failed attempt to settle a commit. fromCouchDB is true if CouchDB itself sent an
// error response. Only those failures count toward maxFailures.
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

// forget resets the failure count and the failure times of a commit.
func (p *failureTracker) forget(commitID string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.failing, commitID)
}

// recordFailure counts a failed attempt to settle a commit. Failures during a CouchDB outage don't
// count, because no other write could succeed then either.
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

// isUnavailableStatus reports whether an HTTP status indicates that CouchDB is temporarily
// unavailable.
func isUnavailableStatus(status int) bool {
	switch status {
	case http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusTooEarly, http.StatusServiceUnavailable,
		http.StatusBadGateway, http.StatusGatewayTimeout:
		return true
	}
	return false
}
