package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// registryTimeout is how long Release waits for the registry to record a release. The lease has
	// already been released in Valkey by then, so the wait doesn't block the key.
	registryTimeout = time.Second
	// maxPendingReleases limits how many locks can have a release waiting to be recorded in the
	// registry.
	maxPendingReleases = 100_000
	// maxBulkRevokes limits the number of releases in one bulk request to the registry.
	// maxSingleRevokes limits how many releases are sent as individual requests in each round.
	maxBulkRevokes   = 500
	maxSingleRevokes = 16
)

// errReleaseBacklogFull is returned when a release can't be queued for the registry because the
// backlog is full.
var errReleaseBacklogFull = fmt.Errorf("the registry is unreachable, "+
	"and the backlog of lease releases to record there is full (%d keys)", maxPendingReleases)

// releaseBacklog holds the lease releases that haven't been recorded in the registry yet. A single
// goroutine writes them in rounds, so releases that arrive during one round are batched into the
// next. [Store].mu guards the fields.
type releaseBacklog struct {
	locks map[leaseclient.Identity]*pendingRelease
	// late is set when a release times out waiting for the registry, and is cleared by the next
	// successful registry write. While it is set, releases are queued without waiting.
	late bool
	// added signals a new release, which cuts short the backoff after a failed round. done is
	// closed when the backlog is empty.
	added, done chan struct{}
}

// pendingRelease holds the highest released fencing token of a lock. recorded is closed once that
// token has been written to the registry.
type pendingRelease struct {
	token    uint64
	recorded chan struct{}
}

// UntoldReleases returns the number of locks that have a release which hasn't been recorded in the
// registry yet.
func (s *Store) UntoldReleases() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pendingReleases == nil {
		return 0
	}
	return len(s.pendingReleases.locks)
}

// FinishReleases waits until all pending releases have been recorded in the registry, or until ctx
// is done. Call it before [Store.Close].
func (s *Store) FinishReleases(ctx context.Context) error {
	s.mu.Lock()
	u := s.pendingReleases
	s.mu.Unlock()
	if u == nil {
		return nil
	}
	select {
	case <-u.done:
		return nil
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return fmt.Errorf("the lease releases of %d keys were not recorded in the registry: "+
		"if the lease store loses data before those leases would have expired, "+
		"writes under them could be accepted again", s.UntoldReleases())
}

// releaseInRegistry records a release in the registry. It waits for at most registryTimeout, after
// which the write continues in the background.
func (s *Store) releaseInRegistry(ctx context.Context, id leaseclient.Identity, token uint64) error {
	recorded, err := s.enqueueRelease(id, token)
	if recorded == nil {
		return err
	}
	select {
	case <-recorded:
	case <-ctx.Done():
	case <-time.After(registryTimeout):
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.pendingReleases != nil {
			s.pendingReleases.late = true
		}
	}
	return nil
}

// enqueueRelease queues a release to be written to the registry. The returned channel is closed
// once the release is recorded. It is nil if the caller shouldn't wait.
func (s *Store) enqueueRelease(id leaseclient.Identity, token uint64) (recorded <-chan struct{}, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Load() {
		return nil, errors.New("the lease store client is closed")
	}
	u := s.pendingReleases
	if u == nil {
		u = &releaseBacklog{locks: map[leaseclient.Identity]*pendingRelease{}, added: make(chan struct{}, 1), done: make(chan struct{})}
		s.pendingReleases = u
		s.running.Go(func() { s.flushReleases(u) })
	}
	r := u.locks[id]
	if r == nil {
		if len(u.locks) >= maxPendingReleases {
			return nil, errReleaseBacklogFull
		}
		r = &pendingRelease{recorded: make(chan struct{})}
		u.locks[id] = r
	}
	r.token = max(r.token, token)
	if u.late {
		return nil, nil
	}
	select {
	case u.added <- struct{}{}:
	default:
	}
	return r.recorded, nil
}

// flushReleases writes pending releases to the registry until the backlog is empty or the store is
// closed.
func (s *Store) flushReleases(u *releaseBacklog) {
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: time.Second}
	for round := s.nextRound(u); len(round) > 0; round = s.nextRound(u) {
		if s.flushRound(u, round) {
			backoff.Reset()
			continue
		}
		select {
		case <-time.After(backoff.Next()):
		case <-u.added:
		case <-s.ctx.Done():
			return
		}
	}
}

// nextRound returns up to maxBulkRevokes pending releases. If there are none, it removes the
// backlog from the store, so that the next release creates a new backlog and goroutine.
func (s *Store) nextRound(u *releaseBacklog) map[leaseclient.Identity]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	round := make(map[leaseclient.Identity]uint64)
	for id, r := range u.locks {
		round[id] = r.token
		if len(round) == maxBulkRevokes {
			break
		}
	}
	if len(round) == 0 {
		s.pendingReleases = nil
		close(u.done)
	}
	return round
}

// flushRound writes one round of releases to the registry, and reports whether at least one write
// succeeded.
func (s *Store) flushRound(u *releaseBacklog, round map[leaseclient.Identity]uint64) bool {
	var taken atomic.Bool
	if bulk, ok := s.opts.Registry.(leaseclient.BulkRevoker); ok && len(round) > 1 {
		revoked, _ := bulk.RevokeAll(s.ctx, round) // Releases that fail are retried individually below.
		for _, id := range revoked {
			s.completeRelease(u, id, round[id])
			delete(round, id)
			taken.Store(true)
		}
	}
	var singles sync.WaitGroup
	rest := slices.Collect(maps.Keys(round))
	for _, id := range rest[:min(len(rest), maxSingleRevokes)] {
		singles.Go(func() {
			if s.opts.Registry.Revoke(s.ctx, id, round[id]) == nil {
				s.completeRelease(u, id, round[id])
				taken.Store(true)
			}
		})
	}
	singles.Wait()
	return taken.Load()
}

// completeRelease removes a release from the backlog after the registry has recorded it. If a
// higher token on the same lock has been released in the meantime, the entry stays in the backlog.
func (s *Store) completeRelease(u *releaseBacklog, id leaseclient.Identity, token uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u.late = false
	if r := u.locks[id]; r != nil && r.token == token {
		close(r.recorded)
		delete(u.locks, id)
	}
}
