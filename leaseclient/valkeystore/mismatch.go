package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
)

// mismatch describes a disagreement between the registry and Valkey, which may mean that Valkey has
// lost data.
type mismatch struct {
	// kind says what the mismatch is about: "lease", "counter", "format" or "shard". See
	// scripts/close.lua.
	kind string
	// lease identifies the affected lock. If the mismatch is about a lease, it also contains the
	// lease ID and fencing token.
	lease leaseclient.Ref
	// highest is the highest fencing token recorded in the registry.
	highest uint64
	cause   error
}

// errCleared means that a mismatch between Valkey and the registry had disappeared by the time it
// was rechecked.
var errCleared = errors.New("the lease store was briefly behind the registry, but has caught up; retry the request")

// mismatchArgs returns the arguments of scripts/close.lua that follow the identity.
func (s *Store) mismatchArgs(x mismatch) []string {
	return []string{x.kind, x.lease.LeaseID, strconv.FormatUint(x.lease.Token, 10), strconv.FormatUint(x.highest, 10), s.registryMode(), x.cause.Error()}
}

// recheckCounter calls recheck for a lock whose token counter in Valkey is lower than the highest
// token in the registry.
func (s *Store) recheckCounter(ctx context.Context, op string, id leaseclient.Identity, highest uint64, counter string) error {
	why := fmt.Errorf("%w: the registry knows fencing token %d of a lock whose counter is at %s", ErrForgotten, highest, counter)
	return s.recheck(ctx, op, mismatch{kind: "counter", lease: leaseclient.Ref{Identity: id}, highest: highest, cause: why})
}

// recheck runs a script that confirms a mismatch between Valkey and the registry, and returns the
// error for the operation. If the mismatch is only that a lease reappeared after a Valkey restart
// or failover, that lease is invalidated. Any other confirmed mismatch closes the namespace, and
// only then does the error wrap [ErrForgotten]. If Valkey is unreachable, the caller may retry.
func (s *Store) recheck(ctx context.Context, op string, x mismatch) error {
	id := x.lease.Identity
	c := call{
		op: op, script: scripts.shut, lockKey: id.LockKey(), identity: id,
		args: func(*layout, int) []string { return append(identityArgs(id), s.mismatchArgs(x)...) },
	}
	a, err := s.do(ctx, c)
	switch {
	case err != nil:
		return unavailable(op, fmt.Errorf("%s; the namespace could not be closed in response: %w", x.cause.Error(), err))
	case a.code == "voided":
		s.alertHealed(c, "a lease that had already ended reappeared in Valkey, and was invalidated (%v)", x.cause)
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	case a.code == "cleared" && x.kind == "lease":
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	case a.code == "cleared":
		return unavailable(op, errCleared)
	}
	return s.closeNamespace(ctx, c, a.layout, x.cause)
}

// closeNamespace closes every shard until an operator recovers the namespace, raises an alert, and
// returns the error for the call. An unreachable shard stays open, which the alert mentions. Its
// locks are still verified individually against the registry.
func (s *Store) closeNamespace(ctx context.Context, c call, l *layout, why error) error {
	failures := []error{why}
	for shard := range l.shards {
		a, err := s.run(ctx, call{
			op: "close", script: scripts.shut, shard: shard,
			args: func(*layout, int) []string {
				// Closing a shard involves no particular lock, so pass empty arguments for the
				// digest, lock key and identity.
				return append(make([]string, 3), s.mismatchArgs(mismatch{kind: "shard", cause: why})...)
			},
		}, l)
		if err == nil && a.code != "closed" && a.code != "unavailable" {
			err = errors.New(a.first())
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("shard %d could not be closed: %w", shard, err))
		}
	}
	err := unavailable(c.op, errors.Join(failures...))
	s.invalidateLayout(nil)
	s.alert(c, err)
	return err
}
