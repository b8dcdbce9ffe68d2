package valkeystore

import (
	"context"
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// register notes at the registry that a lease is about to commit, under the
// history of the store at that time.
func (s *Store) register(ctx context.Context, op string, ref leaseclient.Ref, history, requestID string) error {
	request := requestName("acquire", digestText(ref.LockKey), ref.OwnerPrincipalID, requestID)
	err := s.opts.Registry.Register(ctx, ref.Identity, ref.Token, ref.LeaseID, request)
	s.noteRegistry(err)
	if refused, ok := errors.AsType[*leaseclient.RegistryError](err); ok {
		return s.suspect(ctx, op, ref.Identity, "lease", ref.LeaseID, ref.Token, fmt.Errorf("%w: %w", ErrForgotten, refused))
	}
	if err != nil {
		return unavailable(op, fmt.Errorf("register the lease: %w", err))
	}
	s.noteRegistered(ref.LeaseID, history)
	return nil
}

// noteRegistered remembers the history under which a lease was registered.
func (s *Store) noteRegistered(leaseID, history string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.registered) >= maxRegistered {
		clear(s.registered)
	}
	s.registered[leaseID] = history
}

// registeredUnder is the history under which a lease was registered.
func (s *Store) registeredUnder(leaseID string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.registered[leaseID]
}

// forgetRegistration forgets a lease that has ended.
func (s *Store) forgetRegistration(leaseID string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.registered, leaseID)
}

// registration is one that began with the grant. err is set before done is closed.
type registration struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

// noteRegistry remembers whether the registry has answered a registration. A refusal is an answer.
func (s *Store) noteRegistry(err error) {
	_, refused := errors.AsType[*leaseclient.RegistryError](err)
	s.registryFails.Store(err != nil && !refused)
}

// registerBrief registers a brief lease, and reports whether its writes can be expected to pass. It waits for the
// registry only after the latest registration has failed.
func (s *Store) registerBrief(ctx context.Context, ref leaseclient.Ref, history string) bool {
	failing := s.registryFails.Load()
	s.registerAhead(ctx, ref, history)
	if !failing {
		return true
	}
	return s.awaitRegistration(ctx, ref.LeaseID) == nil && !s.registryFails.Load()
}

// registerAhead registers a brief lease while its worker reads. Where that fails, the script refuses
// the first Begin, which then registers the lease like any other.
func (s *Store) registerAhead(ctx context.Context, ref leaseclient.Ref, history string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.opts.Registry == nil || s.closed.Load() || s.registering[ref.LeaseID] != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.opts.CallTimeout)
	r := &registration{cancel: cancel, done: make(chan struct{})}
	s.registering[ref.LeaseID] = r
	s.running.Go(func() {
		defer cancel()
		r.err = s.opts.Registry.Register(ctx, ref.Identity, ref.Token, ref.LeaseID, "")
		s.noteRegistry(r.err)
		if r.err == nil {
			s.noteRegistered(ref.LeaseID, history)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.registering, ref.LeaseID)
		close(r.done)
	})
}

// awaitRegistration waits for a registration that is under way. It fails only where time has run out, so
// that nobody waits twice for a silent registry.
func (s *Store) awaitRegistration(ctx context.Context, leaseID string) error {
	s.mu.Lock()
	r := s.registering[leaseID]
	s.mu.Unlock()
	if r == nil {
		return nil
	}
	select {
	case <-r.done:
		if errors.Is(r.err, context.DeadlineExceeded) {
			return r.err
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
