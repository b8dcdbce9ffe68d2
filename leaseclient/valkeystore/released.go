package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// registryPatience is how long a release waits for the registry. The target is free already.
	registryPatience = time.Second
	// maxUntold bounds the locks whose releases wait for the registry.
	maxUntold = 100_000
)

// errTooManyUntold ends a release that the registry has not taken, and that cannot wait for it.
var errTooManyUntold = fmt.Errorf("the registry is unreachable, and the releases of %d locks wait for it", maxUntold)

// noteRelease keeps a released lease from committing if the server forgets the release. end is the boot time
// at which the lease would have expired.
//
// Only its holder commits under a brief lease, so the holder's memory is enough. Every process may commit under
// any other lease, so the registry is told. If that fails, it is repeated in the background.
func (s *Store) noteRelease(ctx context.Context, r leaseclient.ReleaseRequest, end time.Duration) error {
	registered := s.forgetRegistration(r.LeaseID)
	if s.opts.Registry == nil {
		return nil
	}
	if r.Brief == nil || registered || s.starIntel != nil {
		s.released.add(r.LeaseID, end, s.opts.Clock.Boot())
	}
	if r.Brief != nil {
		return nil
	}
	s.mu.Lock()
	reachable := s.untold == nil
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, registryPatience)
	defer cancel()
	if reachable && s.opts.Registry.Revoke(ctx, r.Identity, r.Token) == nil {
		return nil
	}
	return s.tellLater(r.Identity, r.Token)
}

// tellLater adds a release to those that wait for the registry.
func (s *Store) tellLater(id leaseclient.Identity, token uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed.Load():
		return errors.New("the store is closed")
	case len(s.untold) >= maxUntold:
		return errTooManyUntold
	case s.untold == nil:
		s.untold = make(map[leaseclient.Identity]uint64)
		s.running.Go(s.tellUntold)
	}
	s.untold[id] = max(s.untold[id], token)
	return nil
}

// tellUntold tells the registry of the waiting releases, until none is left or the store is closed.
func (s *Store) tellUntold() {
	pauses := retry.Backoff{First: 100 * time.Millisecond, Max: time.Second}
	for waiting := s.untoldReleases(); waiting != nil; waiting = s.untoldReleases() {
		for id, token := range waiting {
			// The loop goes on with another lock, since the entry of this one may be corrupt.
			if err := s.opts.Registry.Revoke(s.life, id, token); err != nil {
				if !pauses.Wait(s.life) {
					return
				}
				continue
			}
			s.mu.Lock()
			if s.untold[id] == token {
				delete(s.untold, id)
			}
			s.mu.Unlock()
		}
	}
}

// untoldReleases returns a copy of the waiting releases. Without any it returns nil, and the next release
// asks the registry by itself.
func (s *Store) untoldReleases() map[leaseclient.Identity]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.untold) == 0 {
		s.untold = nil
	}
	return maps.Clone(s.untold)
}
