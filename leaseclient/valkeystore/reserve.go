package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// reservationWindow is how many tokens of a shard are reserved at once. Each lease of a lock uses one, and a
	// restart skips the rest. The next window is reserved when half of the current one is used.
	reservationWindow = 1_000_000
	// maxRequesters bounds the histories that a marker lists as having asked for tokens. If more histories
	// than this ask without completing a reservation, the shard's leases become void.
	maxRequesters = 16
	// originNew replaces the history of the last reservation in a shard that has never reserved
	// tokens, and has not been compared with the registry.
	originNew = "new"
)

// errReserved aborts a reservation because another client has already made it.
var errReserved = errors.New("the tokens are reserved already")

// shardView is the decoded reply of scripts/registryFixture.lua.
type shardView struct {
	// history names the present history. asked lists the store's own past histories that may have
	// made the last reservation.
	history    string
	requesters []string
	// recorded is the last reservation that the marker has recorded.
	recorded leaseclient.Reservation
}

// covers reports whether the shard may grant a token.
func (v shardView) covers(token uint64) bool {
	return v.recorded.History == v.history && token <= v.recorded.Ceiling
}

// next returns the reservation that follows the one in the registry, and that covers a token.
func (v shardView) next(known leaseclient.Reservation, token uint64) leaseclient.Reservation {
	if known.Ceiling < v.recorded.Ceiling {
		// The registry has lost a reservation, and the store has not restarted since.
		known = v.recorded
	}
	next := known
	if known.History != v.history {
		next.History, next.Floor = v.history, max(known.Ceiling, known.Floor)
		if known.Ceiling > 0 && !slices.Contains(v.requesters, known.History) {
			// The last reservation belongs to a history that this store does not descend from. That
			// history may have granted the same locks, so all earlier leases are void.
			next.Voided = known.Ceiling
		}
	}
	// Raise the ceiling only if needed: another sidecar may have reserved already without having told
	// the store yet.
	if needed := max(token, next.Floor+1, v.recorded.Floor+1); needed > next.Ceiling {
		next.Ceiling = min(max(known.Ceiling, needed-1)+reservationWindow, leaseclient.MaxToken)
	}
	return next
}

// isUnverifiable reports whether the store and the registry may both have lost tokens.
func (v shardView) isUnverifiable(known leaseclient.Reservation) bool {
	return known.Ceiling < v.recorded.Ceiling && v.recorded.History != v.history
}

// reserve reserves a shard's tokens in the registry, at least up to token, and records the
// reservation in the store.
func (s *Store) reserve(ctx context.Context, l *layout, shard int, token uint64) error {
	c := call{op: "reserve", shard: shard}
	var view shardView
	var known, next leaseclient.Reservation
	err := s.reserver.Reserve(ctx, l.shard(shard), func(latest leaseclient.Reservation) (_ leaseclient.Reservation, err error) {
		// Read the store after the registry, so that a delayed request of an old history cannot
		// replace the reservation of a later one.
		if view, err = s.viewShard(ctx, c); err != nil {
			return latest, err
		}
		known = latest
		switch {
		case view.covers(token) && known.Ceiling >= view.recorded.Ceiling:
			return known, errReserved
		case view.isUnverifiable(known):
			return known, nil // writing it back proves that the read was not stale
		case view.recorded.History == originNew && known.History != view.history:
			earlier, err := s.earlierTokens(ctx, l, shard)
			if err != nil {
				return latest, err
			}
			known.Floor = max(known.Floor, earlier)
		}
		next = view.next(known, token)
		return next, nil
	})
	switch {
	case errors.Is(err, errReserved):
		return nil
	case err != nil:
		return err
	case view.isUnverifiable(known):
		return s.closeNamespace(ctx, c, l, fmt.Errorf(
			"%w, or may have: it has restarted, and the registry has lost the reservation of shard %d up to fencing token %d",
			ErrForgotten, shard, view.recorded.Ceiling))
	case known.Ceiling < view.recorded.Ceiling:
		s.alert(c, fmt.Errorf("%w: the reservation of shard %d is written again", errRegistryLost, shard))
	}
	return s.recordReservation(ctx, c, next)
}

// viewShard records in the marker that the present history asks for tokens, and returns the shard's
// state.
func (s *Store) viewShard(ctx context.Context, c call) (view shardView, err error) {
	c.script, c.success = scripts.reserving, "reserving"
	c.args = func(*layout, int) []string { return []string{strconv.Itoa(maxRequesters)} }
	a, err := s.do(ctx, c)
	if err != nil {
		return view, err
	}
	v := a.reader()
	view.history, view.requesters = v.text(), strings.Fields(v.text())
	view.recorded = leaseclient.Reservation{History: v.text(), Ceiling: v.unsigned(), Floor: v.unsigned(), Voided: v.unsigned()}
	if strings.HasPrefix(view.recorded.History, clockHistoryPrefix) {
		// The namespace has had no registry so far. Its floor stays.
		view.recorded.History, view.recorded.Ceiling = originNew, 0
	}
	return view, v.end()
}

// recordReservation records a reservation in the shard's marker. The store ignores a reservation of an
// earlier history.
func (s *Store) recordReservation(ctx context.Context, c call, r leaseclient.Reservation) error {
	c.script = scripts.reserved
	c.args = func(*layout, int) []string {
		return []string{r.History, strconv.FormatUint(r.Ceiling, 10), strconv.FormatUint(r.Floor, 10), strconv.FormatUint(r.Voided, 10)}
	}
	a, err := s.do(ctx, c)
	if err == nil && a.first() == "voided" {
		s.alertHealed(c, "shard %d has come back in a state from before its last reservation, and its leases up to fencing token %d are void",
			c.shard, r.Voided)
	}
	return err
}
