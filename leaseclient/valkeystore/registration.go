package valkeystore

import (
	"context"
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// registration describes a lease that must be checked against the registry before it can commit.
// The check is needed before the lease's first commit, and again after Valkey restarts or fails
// over.
type registration struct {
	ref     leaseclient.Ref
	history string
	// requestID is the ID of the request that acquired the lease. It is empty if that request will
	// never be retried.
	requestID string
	// exempt means that the registry is only read, to check for a revocation or a newer lease. It
	// is set for a per-job lease that survived a Valkey restart and doesn't need to be recorded in
	// the registry.
	exempt bool
	// survivedRestart is set for any per-job lease that was granted before Valkey last restarted or
	// failed over.
	survivedRestart bool
	// awaitsHolder is set if Valkey has restarted and the holder hasn't renewed the lease since. It
	// applies only to a local lease, whose release isn't recorded in the registry.
	awaitsHolder bool
	// format is the storage format of the shard.
	format int
	shard  leaseclient.Shard
}

// register checks that a lease may commit, using both the registry and this process's own records,
// and caches a successful result. It refuses a lease that this process has released, even if Valkey
// has lost that release. The model in e2e/model calls this rule RELEASED.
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

// registerOrLookUp records a lease in the registry. If r.exempt is set, it writes nothing, and only
// checks that the registry has no revocation and no newer lease for the lock. The model in
// e2e/model calls this rule ASK.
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

// checkFormat closes the namespace if Valkey was restored to a state from before the upgrade to
// format 3. The registry has no entries for the jobs that ran after the upgrade, so their fencing
// tokens could otherwise be granted again. The check runs once per shard, and again after each
// Valkey restart or failover.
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

// recordRegistration remembers that a lease passed the registry check, so that the check isn't
// repeated until Valkey restarts or fails over. history is the ID of the period between two such
// events in which the check ran.
func (s *Store) recordRegistration(leaseID, history string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.registered) >= maxRegistered {
		clear(s.registered)
	}
	s.registered[leaseID] = history
}

// registeredUnder returns the ID of the Valkey history (the period between two restarts or
// failovers) in which the lease last passed the registry check, or "" if none is cached.
func (s *Store) registeredUnder(leaseID string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.registered[leaseID]
}

// forgetRegistration removes the cached registration of a released lease, and reports whether there
// was one.
func (s *Store) forgetRegistration(leaseID string) (registered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, registered = s.registered[leaseID]
	delete(s.registered, leaseID)
	return registered
}
