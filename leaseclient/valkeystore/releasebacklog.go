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
	// registryTimeout is how long a release waits for the registry. The target is free already.
	registryTimeout = time.Second
	// maxPendingReleases bounds the locks whose releases wait for the registry.
	maxPendingReleases = 100_000
	// maxBulkRevokes bounds the releases of one request, and maxSingleRevokes those of one round that get their own requests.
	maxBulkRevokes   = 500
	maxSingleRevokes = 16
)

// errReleaseBacklogFull ends a release that the registry has not taken, and that cannot wait for it.
var errReleaseBacklogFull = fmt.Errorf("the registry is unreachable, and the releases of %d locks wait for it", maxPendingReleases)

// releaseBacklog are the releases that the registry has not taken yet. One goroutine tells them in rounds, so the
// releases that arrive during a round share the next one. [Store].mu guards the fields.
type releaseBacklog struct {
	locks map[leaseclient.Identity]*pendingRelease
	// late is set from a release that has waited in vain until the registry takes one. No release waits meanwhile.
	late bool
	// added ends the pause after a failed round. done is closed when no release is left.
	added, done chan struct{}
}

// pendingRelease has the highest released token of a lock. told is closed when the registry has that token.
type pendingRelease struct {
	token    uint64
	recorded chan struct{}
}

// UntoldReleases returns the number of locks whose releases wait for the registry.
func (s *Store) UntoldReleases() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pendingReleases == nil {
		return 0
	}
	return len(s.pendingReleases.locks)
}

// FinishReleases waits until the registry has every release, or until ctx ends. Call it before [Store.Close].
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
	return fmt.Errorf("the registry has not taken the releases of %d targets: "+
		"if the lease store loses data before those leases would have expired, they can write again", s.UntoldReleases())
}

// releaseInRegistry writes a release to the registry. After registryTimeout it returns, and the write continues in the background.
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

// enqueueRelease adds a release to those that wait for the registry. told is nil if the caller should not wait.
func (s *Store) enqueueRelease(id leaseclient.Identity, token uint64) (recorded <-chan struct{}, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Load() {
		return nil, errors.New("the store is closed")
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

// flushReleases tells the registry of the waiting releases, until none is left or the store is closed.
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

// nextRound returns some of the waiting releases. If none is left, the next release starts another goroutine.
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

// flushRound reports whether the registry has taken any of the releases.
func (s *Store) flushRound(u *releaseBacklog, round map[leaseclient.Identity]uint64) bool {
	var taken atomic.Bool
	if bulk, ok := s.opts.Registry.(leaseclient.BulkRevoker); ok && len(round) > 1 {
		revoked, _ := bulk.RevokeAll(s.ctx, round) // the others are tried singly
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

// completeRelease removes a release that the registry has taken, unless its lock has had another one since.
func (s *Store) completeRelease(u *releaseBacklog, id leaseclient.Identity, token uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u.late = false
	if r := u.locks[id]; r != nil && r.token == token {
		close(r.recorded)
		delete(u.locks, id)
	}
}
