package valkeystore

import (
	"context"
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// registration is a lease that is about to commit for the first time in a history of the store.
type registration struct {
	ref     leaseclient.Ref
	history string
	// requestID is the request id of the acquisition. It is empty if the acquisition is never repeated.
	requestID string
	// exempt is set for a brief lease that the registry does not keep, and that has survived a restart.
	exempt bool
	// survivedRestart is set for any brief lease that has survived a restart.
	survivedRestart bool
	// awaitsHolder is set for a local lease that has survived a restart, until its holder renews it.
	awaitsHolder bool
	// format is the storage format of the shard.
	format int
	shard  leaseclient.Shard
}

// register validates a lease against the registry and this process's memory, and remembers a success.
// It refuses a lease that this process has released: rule RELEASED of e2e/model.
func (s *Store) register(ctx context.Context, op string, r registration) error {
	if err := s.checkFormat(ctx, op, r); err != nil {
		return err
	}
	err := s.registerOrLookUp(ctx, r)
	if refused, ok := errors.AsType[*leaseclient.RegistryError](err); ok {
		why := fmt.Errorf("%w: %w", ErrForgotten, refused)
		return s.recheck(ctx, op, mismatch{kind: "lease", lease: r.ref, highest: refused.Known.Highest(), cause: why})
	}
	if err != nil {
		return unavailable(op, fmt.Errorf("register the lease: %w", err))
	}
	if r.survivedRestart && !s.held.contains(r.ref.LeaseID, s.opts.Clock.Boot()) {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	}
	if s.released.contains(r.ref.LeaseID, s.opts.Clock.Boot()) {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	}
	if r.awaitsHolder && !s.held.contains(r.ref.LeaseID, s.opts.Clock.Boot()) {
		return errAwaitingHolderRenewal
	}
	s.recordRegistration(r.ref.LeaseID, r.history)
	return nil
}

// registerOrLookUp writes a lease into the registry. For an exempt lease it only looks for a revocation or a successor.
// This is rule ASK of e2e/model.
func (s *Store) registerOrLookUp(ctx context.Context, r registration) error {
	ref := r.ref
	if s.opts.Registry == nil {
		return nil
	}
	if r.exempt {
		known, err := s.opts.Registry.Lookup(ctx, ref.Identity)
		if err == nil && known.Highest() >= ref.Token {
			return &leaseclient.RegistryError{Known: known, Token: ref.Token, LeaseID: ref.LeaseID}
		}
		return err
	}
	request := ""
	if r.requestID != "" {
		request = requestName("acquire", digestText(ref.LockKey), ref.OwnerPrincipalID, r.requestID)
	}
	return s.opts.Registry.Register(ctx, ref.Identity, ref.Token, ref.LeaseID, request)
}

// checkFormat closes a namespace that was restored to a state from before its upgrade to format 3. The registry
// has no entries for the jobs that have run since, so their tokens could be granted again. The check runs once for
// each shard and history.
func (s *Store) checkFormat(ctx context.Context, op string, r registration) error {
	if s.reserver == nil || r.format >= reservedFormat {
		return nil
	}
	s.mu.Lock()
	checked := s.tokensOf(r.shard.Number).formatChecked == r.history
	s.mu.Unlock()
	if checked {
		return nil
	}
	ceilings, err := s.reserver.Ceilings(ctx)
	if err != nil {
		return unavailable(op, fmt.Errorf("register the lease: %w", err))
	}
	if highest := ceilings[r.shard]; highest > 0 {
		why := fmt.Errorf("%w: it has format %d, and the registry has reservations of format %d", ErrForgotten, r.format, reservedFormat)
		if err := s.recheck(ctx, op, mismatch{kind: "format", lease: r.ref, highest: highest, cause: why}); !errors.Is(err, errCleared) {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tokensOf(r.shard.Number).formatChecked = r.history
	return nil
}

// recordRegistration remembers the history under which a lease was registered.
func (s *Store) recordRegistration(leaseID, history string) {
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

// forgetRegistration forgets a lease that has ended, and reports whether the lease was registered.
func (s *Store) forgetRegistration(leaseID string) (registered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, registered = s.registered[leaseID]
	delete(s.registered, leaseID)
	return registered
}
