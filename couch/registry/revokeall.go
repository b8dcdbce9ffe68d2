package registry

import (
	"context"
	"fmt"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/leaseclient"
)

var _ leaseclient.BulkRevoker = (*Registry)(nil)

// RevokeAll implements [leaseclient.BulkRevoker] with one bulk read and one bulk write. It skips
// entries that are corrupt, have conflicting revisions, or change between the read and the write.
//
// Unlike other updates, it doesn't need to reread entries in a cluster. A revocation depends on no
// other field, and is preserved whenever conflicting revisions are merged.
func (r *Registry) RevokeAll(ctx context.Context, tokens map[leaseclient.Identity]uint64) ([]leaseclient.Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, r.opts.Timeout)
	defer cancel()
	identities := make(map[string]leaseclient.Identity, len(tokens))
	var keys []string
	for id := range tokens {
		key := r.idOf(id)
		identities[key], keys = id, append(keys, key)
	}
	stored, err := r.readAll(ctx, keys)
	if err != nil {
		return nil, fmt.Errorf("read registry entries: %w", err)
	}
	var docs []any
	for key, id := range identities {
		known := leaseclient.Registered{Identity: id}
		d, exists := stored[key]
		if exists {
			if known, err = r.decodeEntry(&d); err != nil || len(d.Conflicts) > 0 {
				continue
			}
		}
		known.RevokedThrough = max(known.RevokedThrough, tokens[id])
		docs = append(docs, r.encodeEntry(known, d.Rev))
	}
	if len(docs) == 0 {
		return nil, nil
	}
	results, err := r.client.DB(r.opts.Database).BulkDocs(ctx, docs)
	if err != nil {
		return nil, fmt.Errorf("write registry entries: %w", err)
	}
	var revoked []leaseclient.Identity
	for _, res := range results {
		if id, asked := identities[res.ID]; asked && res.Error == nil {
			revoked = append(revoked, id)
		}
	}
	r.updates.Add(int64(len(revoked)))
	return revoked, nil
}

// readAll fetches the documents with the given IDs. A document that can't be decoded is omitted as
// if it were missing. That is safe, because a write without the document's revision can't overwrite
// it.
func (r *Registry) readAll(ctx context.Context, keys []string) (map[string]document, error) {
	rows := r.client.DB(r.opts.Database).AllDocs(ctx, kivik.Params(map[string]any{"include_docs": true, "conflicts": true, "keys": keys}))
	defer func() { _ = rows.Close() }()
	stored := make(map[string]document, len(keys))
	for rows.Next() {
		var d document
		if rows.ScanDoc(&d) == nil {
			stored[d.ID] = d
		}
	}
	return stored, rows.Err()
}
