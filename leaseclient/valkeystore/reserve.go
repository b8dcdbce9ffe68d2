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
	// reservationWindow is how many fencing tokens a shard reserves at a time. Each lease on a lock
	// advances that lock's token by one, and a Valkey restart skips to the end of the window. The
	// next window is reserved once half of the current window has been used.
	reservationWindow = 1_000_000
	// maxRequesters limits a list in each shard's metadata. The list names the Valkey histories
	// (periods between restarts or failovers) in which the shard asked to reserve fencing tokens.
	// If the list overflows before a reservation completes, the shard's leases are invalidated.
	maxRequesters = 16
	// originNew is the value of a reservation's History field for a new shard. Such a shard has
	// never reserved fencing tokens, and hasn't been compared with the registry yet.
	originNew = "new"
	// originRecovered is the value of that field from a recovery until the next reservation.
	originRecovered = "recovered"
)

// errReserved aborts a token reservation because another client has already reserved the needed
// tokens.
var errReserved = errors.New("the fencing tokens are already reserved")

// shardView is a shard's token reservation state, decoded from the reply of scripts/reserving.lua.
type shardView struct {
	// history identifies the current Valkey history (the period since the last restart, failover or
	// recovery). requesters lists the periods in which this copy of the shard asked to reserve
	// tokens. If the registry's reservation comes from any other period, it was made with data that
	// this server doesn't have.
	history    string
	requesters []string
	// recorded is the latest token reservation stored in the shard's marker.
	recorded leaseclient.Reservation
}

// covers reports whether the shard's reservation includes token and was made since Valkey last
// restarted or failed over. Only then may the shard grant the token.
func (v shardView) covers(token uint64) bool {
	return v.recorded.History == v.history && token <= v.recorded.Ceiling
}

// next computes the reservation that should replace known, the registry's current reservation, so
// that the shard can grant token.
func (v shardView) next(known leaseclient.Reservation, token uint64) leaseclient.Reservation {
	if known.Ceiling < v.recorded.Ceiling {
		// The registry has lost a reservation. Valkey hasn't restarted since that reservation was
		// made, so Valkey's copy is reliable. Continue from that copy.
		known = v.recorded
	}
	next := known
	if known.History != v.history {
		next.History, next.Floor = v.history, max(known.Ceiling, known.Floor)
		if known.Ceiling > 0 && !slices.Contains(v.requesters, known.History) {
			// The last reservation was made by a Valkey instance whose data this server didn't
			// inherit. That instance may have granted leases on the same locks, so invalidate all
			// earlier leases.
			next.Voided = known.Ceiling
		}
	}
	// Raise the ceiling only if necessary. Another sidecar may already have reserved enough tokens
	// in the registry without having recorded that in Valkey yet.
	if needed := max(token, next.Floor+1, v.recorded.Floor+1); needed > next.Ceiling {
		next.Ceiling = min(max(known.Ceiling, needed-1)+reservationWindow, leaseclient.MaxToken)
	}
	return next
}

// isUnverifiable reports whether the registry has lost a reservation and Valkey has also restarted
// since that reservation was made. Neither can then be trusted to know the highest token that was
// granted.
func (v shardView) isUnverifiable(known leaseclient.Reservation) bool {
	return known.Ceiling < v.recorded.Ceiling && v.recorded.History != v.history
}

// mayHaveEarlierTokens reports whether the registry's entries may hold fencing tokens that its
// reservation doesn't cover. That applies to a new shard. It also applies to a recovered shard
// without a reservation, which may have had an older format and may be recovered into a used epoch.
func (v shardView) mayHaveEarlierTokens(known leaseclient.Reservation) bool {
	isUncompared := v.recorded.History == originNew || v.recorded.History == originRecovered && known.Ceiling == 0
	return isUncompared && known.History != v.history
}

// reserve reserves a shard's fencing tokens in the registry, at least up to token, and then records
// the reservation in Valkey.
func (s *Store) reserve(ctx context.Context, l *layout, shard int, token uint64) error {
	c := call{op: "reserve", shard: shard}
	var view shardView
	var known, next leaseclient.Reservation
	err := s.reserver.Reserve(ctx, l.shard(shard), func(latest leaseclient.Reservation) (_ leaseclient.Reservation, err error) {
		// Read Valkey after the registry, so that a delayed request from before a Valkey restart
		// can't overwrite a reservation that was made after the restart.
		if view, err = s.viewShard(ctx, c); err != nil {
			return latest, err
		}
		known = latest
		switch {
		case view.covers(token) && known.Ceiling >= view.recorded.Ceiling:
			return known, errReserved
		case view.isUnverifiable(known):
			return known, nil // Write the reservation back unchanged to confirm that the registry read wasn't stale.
		case view.mayHaveEarlierTokens(known):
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
		s.alert(c, fmt.Errorf("%w: restored the fencing token reservation of shard %d from Valkey", errRegistryLost, shard))
	}
	return s.recordReservation(ctx, c, next)
}

// viewShard returns a shard's token reservation state. It also notes in the shard's metadata that
// the shard has asked to reserve tokens since Valkey's last restart, failover or recovery.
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
		// Until now, the namespace had no registry and derived its fencing tokens from the clock.
		// Treat the shard as new, but keep its Floor, so that new tokens stay above the old ones.
		view.recorded.History, view.recorded.Ceiling = originNew, 0
	}
	return view, v.end()
}

// recordReservation stores a token reservation in the shard's marker. The script ignores the
// reservation if Valkey has restarted or failed over since it was requested.
func (s *Store) recordReservation(ctx context.Context, c call, r leaseclient.Reservation) error {
	c.script = scripts.reserved
	c.args = func(*layout, int) []string {
		return []string{r.History, strconv.FormatUint(r.Ceiling, 10), strconv.FormatUint(r.Floor, 10), strconv.FormatUint(r.Voided, 10)}
	}
	a, err := s.do(ctx, c)
	if err == nil && a.first() == "voided" {
		s.alertHealed(c, "shard %d was rolled back to a state from before its last token reservation, "+
			"so its leases up to fencing token %d were invalidated",
			c.shard, r.Voided)
	}
	return err
}
