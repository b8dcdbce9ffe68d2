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
	// registryPatience is how long a release waits for the registry. The target is free already.
	registryPatience = time.Second
	// maxUntold bounds the locks whose releases wait for the registry.
	maxUntold = 100_000
	// toldTogether bounds the releases of one request, and toldSingly those of one round that get their own requests.
	toldTogether = 500
	toldSingly   = 16
)

// errReleaseBacklogFull ends a release that the registry has not taken, and that cannot wait for it.
var errReleaseBacklogFull = fmt.Errorf("the registry is unreachable, and the releases of %d locks wait for it", maxUntold)

// untoldReleases are the releases that the registry has not taken yet. One goroutine tells them in rounds, so the
// releases that arrive during a round share the next one. [Store].mu guards the fields.
type untoldReleases struct {
	locks map[leaseclient.Identity]*untoldRelease
	// late is set from a release that has waited in vain until the registry takes one. No release waits meanwhile.
	late bool
	// added ends the pause after a failed round. done is closed when no release is left.
	added, done chan struct{}
}

// untoldRelease has the highest released token of a lock. told is closed when the registry has that token.
type untoldRelease struct {
	token uint64
	told  chan struct{}
}

// UntoldReleases returns the number of locks whose releases wait for the registry.
func (s *Store) UntoldReleases() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.untold == nil {
		return 0
	}
	return len(s.untold.locks)
}

// FinishReleases waits until the registry has every release, or until ctx ends. Call it before [Store.Close].
func (s *Store) FinishReleases(ctx context.Context) error {
	s.mu.Lock()
	u := s.untold
	s.mu.Unlock()
	if u == nil {
		return nil
	}
	select {
	case <-u.done:
		return nil
	case <-ctx.Done():
	case <-s.life.Done():
	}
	return fmt.Errorf("the registry has not taken the releases of %d targets: "+
		"if the lease store loses data before those leases would have expired, they can write again", s.UntoldReleases())
}

// tell writes a release to the registry. After registryPatience it returns, and the write continues in the background.
func (s *Store) tell(ctx context.Context, id leaseclient.Identity, token uint64) error {
	told, err := s.addUntold(id, token)
	if told == nil {
		return err
	}
	select {
	case <-told:
	case <-ctx.Done():
	case <-time.After(registryPatience):
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.untold != nil {
			s.untold.late = true
		}
	}
	return nil
}

// addUntold adds a release to those that wait for the registry. told is nil if the caller should not wait.
func (s *Store) addUntold(id leaseclient.Identity, token uint64) (told <-chan struct{}, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Load() {
		return nil, errors.New("the store is closed")
	}
	u := s.untold
	if u == nil {
		u = &untoldReleases{locks: map[leaseclient.Identity]*untoldRelease{}, added: make(chan struct{}, 1), done: make(chan struct{})}
		s.untold = u
		s.running.Go(func() { s.tellUntold(u) })
	}
	r := u.locks[id]
	if r == nil {
		if len(u.locks) >= maxUntold {
			return nil, errReleaseBacklogFull
		}
		r = &untoldRelease{told: make(chan struct{})}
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
	return r.told, nil
}

// tellUntold tells the registry of the waiting releases, until none is left or the store is closed.
func (s *Store) tellUntold(u *untoldReleases) {
	pauses := retry.Backoff{First: 100 * time.Millisecond, Max: time.Second}
	for round := s.nextRound(u); len(round) > 0; round = s.nextRound(u) {
		if s.tellRound(u, round) {
			pauses.Reset()
			continue
		}
		select {
		case <-time.After(pauses.Next()):
		case <-u.added:
		case <-s.life.Done():
			return
		}
	}
}

// nextRound returns some of the waiting releases. If none is left, the next release starts another goroutine.
func (s *Store) nextRound(u *untoldReleases) map[leaseclient.Identity]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	round := make(map[leaseclient.Identity]uint64)
	for id, r := range u.locks {
		round[id] = r.token
		if len(round) == toldTogether {
			break
		}
	}
	if len(round) == 0 {
		s.untold = nil
		close(u.done)
	}
	return round
}

// tellRound reports whether the registry has taken any of the releases.
func (s *Store) tellRound(u *untoldReleases, round map[leaseclient.Identity]uint64) bool {
	var taken atomic.Bool
	if bulk, ok := s.opts.Registry.(leaseclient.BulkRevoker); ok && len(round) > 1 {
		revoked, _ := bulk.RevokeAll(s.life, round) // the others are tried singly
		for _, id := range revoked {
			s.noteTold(u, id, round[id])
			delete(round, id)
			taken.Store(true)
		}
	}
	var singles sync.WaitGroup
	rest := slices.Collect(maps.Keys(round))
	for _, id := range rest[:min(len(rest), toldSingly)] {
		singles.Go(func() {
			if s.opts.Registry.Revoke(s.life, id, round[id]) == nil {
				s.noteTold(u, id, round[id])
				taken.Store(true)
			}
		})
	}
	singles.Wait()
	return taken.Load()
}

// noteTold removes a release that the registry has taken, unless its lock has had another one since.
func (s *Store) noteTold(u *untoldReleases, id leaseclient.Identity, token uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u.late = false
	if r := u.locks[id]; r != nil && r.token == token {
		close(r.told)
		delete(u.locks, id)
	}
}
