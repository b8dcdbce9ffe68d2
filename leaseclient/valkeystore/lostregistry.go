package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// errRegistryLost is wrapped by the error of an [AlertRegistryLost].
var errRegistryLost = errors.New("the registry has lost data")

// reservationFaults lists the shards whose fencing token reservations need to be written to the
// registry.
type reservationFaults struct {
	layout *layout
	// lost lists the shards whose token reservation is missing from the registry. earlier lists the
	// other shards whose latest reservation predates Valkey's last restart. Those shards need a new
	// reservation, because Valkey's copy of the old one isn't safe to restore if the registry loses
	// it.
	lost, earlier []int
}

// CheckReservations returns an error wrapping [leaseclient.ErrRegistryBehind] if the registry is
// missing a token reservation that Valkey has recorded. In that state, the next Valkey restart
// would close the namespace. CheckReservations doesn't write any reservations.
func (s *Store) CheckReservations(ctx context.Context) error {
	faults, err := s.compareReservations(ctx)
	if len(faults.lost) > 0 {
		return fmt.Errorf("%w: %d shards are affected", leaseclient.ErrRegistryBehind, len(faults.lost))
	}
	return err
}

// RestoreReservations rewrites the token reservations that the registry has lost. It also reserves
// tokens for shards that haven't reserved any since Valkey last restarted. If a lost reservation
// can't be restored, the error wraps [leaseclient.ErrRegistryBehind].
func (s *Store) RestoreReservations(ctx context.Context) error {
	faults, err := s.compareReservations(ctx)
	for _, shard := range faults.lost {
		if err := s.awaitTokens(ctx, faults.layout, shard, 0); err != nil {
			return fmt.Errorf("%w: shard %d: %w", leaseclient.ErrRegistryBehind, shard, err)
		}
	}
	for _, shard := range faults.earlier {
		if err := s.awaitTokens(ctx, faults.layout, shard, 0); err != nil {
			return fmt.Errorf("reserve fencing tokens for shard %d: %w", shard, err)
		}
	}
	return err
}

// compareReservations compares each shard's reserved range of fencing tokens in Valkey with the
// range in the registry. If some shards can't be read, it returns an error along with the results
// for the other shards.
func (s *Store) compareReservations(ctx context.Context) (faults reservationFaults, unread error) {
	const op = "compare reservations"
	if s.reserver == nil {
		return faults, nil
	}
	l, err := s.loadLayout(ctx, op)
	if err != nil || l.format < reservedFormat {
		return faults, err
	}
	// Read the shard markers before the registry. A new reservation is written to the registry
	// first, so the opposite order could make it look lost.
	markers := make([]marker, l.shards)
	for shard := range markers {
		a, err := s.do(ctx, call{op: op, script: scripts.marker, shard: shard, success: "ready"})
		if err == nil {
			markers[shard], err = a.marker()
		}
		if err != nil {
			unread = fmt.Errorf("shard %d: %w", shard, err)
		}
	}
	if !slices.ContainsFunc(markers, func(m marker) bool { return m.ceiling > 0 }) {
		return faults, unread
	}
	ceilings, err := s.reserver.Ceilings(ctx)
	if err != nil {
		return faults, unavailable(op, err)
	}
	faults.layout = l
	for shard, m := range markers {
		switch {
		// Clock-based reservations are never written to the registry.
		case strings.HasPrefix(m.reservedIn, clockHistoryPrefix):
		case ceilings[l.shard(shard)] < m.ceiling:
			faults.lost = append(faults.lost, shard)
		case m.ceiling > 0 && (m.reservedIn != m.generation+"-"+m.history || m.change == changePossibleLoss):
			faults.earlier = append(faults.earlier, shard)
		}
	}
	return faults, unread
}
