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

// reservationFaults has the numbers of the shards whose reservations need a write.
type reservationFaults struct {
	layout *layout
	// lost has the shards whose reservation the registry lacks. earlier has the other shards that have not reserved
	// since the last restart: such a shard cannot vouch for its reservation if the registry loses that.
	lost, earlier []int
}

// CheckReservations returns an error that wraps [leaseclient.ErrRegistryBehind] if the registry lacks a
// reservation that the store has. The next restart of the server would close the namespace. It writes no reservation.
func (s *Store) CheckReservations(ctx context.Context) error {
	faults, err := s.compareReservations(ctx)
	if len(faults.lost) > 0 {
		return fmt.Errorf("%w: those of %d shards", leaseclient.ErrRegistryBehind, len(faults.lost))
	}
	return err
}

// RestoreReservations writes the reservations again that the registry has lost, and reserves for the shards that
// have not done so since the last restart. If the registry stays behind, the error wraps [leaseclient.ErrRegistryBehind].
func (s *Store) RestoreReservations(ctx context.Context) error {
	faults, err := s.compareReservations(ctx)
	for _, shard := range faults.lost {
		if err := s.awaitTokens(ctx, faults.layout, shard, 0); err != nil {
			return fmt.Errorf("%w: shard %d: %w", leaseclient.ErrRegistryBehind, shard, err)
		}
	}
	for _, shard := range faults.earlier {
		if err := s.awaitTokens(ctx, faults.layout, shard, 0); err != nil {
			return fmt.Errorf("reserve fencing tokens of shard %d: %w", shard, err)
		}
	}
	return err
}

// compareReservations compares the markers with the registry. With an error the result has the shards that could be read.
func (s *Store) compareReservations(ctx context.Context) (faults reservationFaults, unread error) {
	const op = "compare reservations"
	if s.reserver == nil {
		return faults, nil
	}
	l, err := s.loadLayout(ctx, op)
	if err != nil || l.format < reservedFormat {
		return faults, err
	}
	// The markers are read first, since a new reservation reaches the registry before its marker.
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
		case strings.HasPrefix(m.reservedIn, clockHistoryPrefix): // the registry has never had this ceiling
		case ceilings[l.shard(shard)] < m.ceiling:
			faults.lost = append(faults.lost, shard)
		case m.ceiling > 0 && (m.reservedIn != m.generation+"-"+m.history || m.change == changePossibleLoss):
			faults.earlier = append(faults.earlier, shard)
		}
	}
	return faults, unread
}
