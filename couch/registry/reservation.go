package registry

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/leaseclient"
)

// reservation is the JSON form in which a [leaseclient.Reservation] is stored in CouchDB.
type reservation struct {
	head
	Version   int    `json:"version"`
	Shard     int    `json:"shard"`
	Shards    int    `json:"shards"`
	Ceiling   uint64 `json:"ceiling"`
	Floor     uint64 `json:"floor"`
	Voided    uint64 `json:"voided"`
	History   string `json:"history"`
	UpdatedAt string `json:"updated_at"`
}

// reservationPrefix returns the document ID prefix that all token reservations of this namespace
// share.
func (r *Registry) reservationPrefix() string { return r.opts.Namespace + "~reserved:" }

// reservationID returns the document ID of a shard's token reservation.
func (r *Registry) reservationID(shard leaseclient.Shard) string {
	return fmt.Sprintf("%s%d-of-%d", r.reservationPrefix(), shard.Number, shard.Of)
}

func (d reservation) shard() leaseclient.Shard {
	return leaseclient.Shard{Number: d.Shard, Of: d.Shards}
}

// reservationRecord returns a handle for reading and updating a shard's token reservation.
func (r *Registry) reservationRecord(shard leaseclient.Shard) record[reservation, leaseclient.Reservation] {
	id := r.reservationID(shard)
	return record[reservation, leaseclient.Reservation]{
		r: r, id: id, decode: r.decodeReservation, merge: mergeReservations,
		encode: func(v leaseclient.Reservation, rev string) (reservation, bool) {
			return reservation{
				head: head{ID: id, Rev: rev}, Version: 1, Shard: shard.Number, Shards: shard.Of,
				Ceiling: v.Ceiling, Floor: v.Floor, Voided: v.Voided, History: v.History, UpdatedAt: now(),
			}, true
		},
	}
}

// decodeReservation validates a stored reservation document and returns its value. If the document
// is malformed, the error wraps [ErrCorrupt].
func (r *Registry) decodeReservation(d *reservation) (leaseclient.Reservation, error) {
	ordered := d.Voided <= d.Floor && d.Floor <= d.Ceiling && d.Ceiling <= leaseclient.MaxToken
	named := d.ID == r.reservationID(d.shard()) && (d.History == "") == (d.Ceiling == 0)
	if d.Version != 1 || !ordered || !named {
		return leaseclient.Reservation{}, fmt.Errorf("%w: %s: the reservation is malformed", ErrCorrupt, d.ID)
	}
	return leaseclient.Reservation{Ceiling: d.Ceiling, History: d.History, Floor: d.Floor, Voided: d.Voided}, nil
}

// mergeReservations merges two conflicting revisions of a token reservation by taking the maximum
// of each number. Each revision has a history ID, which changes whenever Valkey restarts or fails
// over. If those IDs differ, the result gets an ID that matches neither.
func mergeReservations(a, b leaseclient.Reservation) leaseclient.Reservation {
	if a.History != b.History {
		a.History = ambiguous
	}
	a.Ceiling, a.Floor, a.Voided = max(a.Ceiling, b.Ceiling), max(a.Floor, b.Floor), max(a.Voided, b.Voided)
	return a
}

// Reserve implements [leaseclient.Reserver].
func (r *Registry) Reserve(
	ctx context.Context, shard leaseclient.Shard, next func(leaseclient.Reservation) (leaseclient.Reservation, error),
) error {
	return r.reservationRecord(shard).update(ctx, next)
}

// Ceilings implements [leaseclient.Reserver]. In a cluster, the listing may come from a stale
// replica, so it is used to learn the number of shards. The reservations of all those shards are
// then fetched by ID, which reads from a quorum.
func (r *Registry) Ceilings(ctx context.Context) (map[leaseclient.Shard]uint64, error) {
	ceilings, err := r.readCeilings(ctx, kivik.Param("startkey", r.reservationPrefix()), kivik.Param("endkey", r.reservationPrefix()+"\ufff0"))
	if err != nil || len(ceilings) == 0 {
		return ceilings, err
	}
	timed, cancel := context.WithTimeout(ctx, r.opts.Timeout)
	defer cancel()
	if replicated, err := r.isReplicated(timed); !replicated {
		return ceilings, err
	}
	var ids []string
	seen := make(map[int]bool)
	for listed := range ceilings {
		for n := 0; n < min(listed.Of, maxShards) && !seen[listed.Of]; n++ {
			ids = append(ids, r.reservationID(leaseclient.Shard{Number: n, Of: listed.Of}))
		}
		seen[listed.Of] = true
	}
	for keys := range slices.Chunk(ids, reservationsPerRead) {
		current, err := r.readCeilings(ctx, kivik.Param("keys", keys))
		if err != nil {
			return nil, err
		}
		maps.Copy(ceilings, current)
	}
	return ceilings, nil
}

// readCeilings queries _all_docs with the options in which, and returns the token ceiling of each
// reservation that it finds.
func (r *Registry) readCeilings(ctx context.Context, which ...kivik.Option) (map[leaseclient.Shard]uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, r.opts.Timeout)
	defer cancel()
	rows := r.client.DB(r.opts.Database).AllDocs(ctx, append(which, kivik.IncludeDocs(), kivik.Param("conflicts", true))...)
	defer func() { _ = rows.Close() }()
	ceilings := make(map[leaseclient.Shard]uint64)
	for rows.Next() {
		var value struct{ Deleted bool }
		if id, _ := rows.ID(); id == "" || rows.ScanValue(&value) == nil && value.Deleted {
			continue // the shard has no reservation
		}
		var d reservation
		if err := rows.ScanDoc(&d); err != nil {
			return nil, fmt.Errorf("read the registry: %w", err)
		}
		known, err := r.decodeReservation(&d)
		if err == nil && len(d.Conflicts) > 0 {
			_, known, err = r.reservationRecord(d.shard()).read(ctx)
		}
		if err != nil {
			return nil, err
		}
		if known.Ceiling > 0 {
			ceilings[d.shard()] = known.Ceiling
		}
	}
	if err := rows.Err(); err != nil && kivik.HTTPStatus(err) != http.StatusNotFound {
		return nil, fmt.Errorf("read the registry: %w", err)
	}
	return ceilings, nil
}
