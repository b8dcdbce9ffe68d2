package registry

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"
	"strconv"
	"strings"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/leaseclient"
)

// checkDatabase creates the database if it does not exist, and records how many replicas the server keeps of each
// document.
func (r *Registry) checkDatabase(ctx context.Context) error {
	db := r.client.DB(r.opts.Database)
	about, err := db.Stats(ctx)
	if kivik.HTTPStatus(err) == http.StatusNotFound {
		if err := r.create(ctx); err != nil {
			return err
		}
		about, err = db.Stats(ctx)
	}
	if err != nil {
		return fmt.Errorf("check the registry database: %w", err)
	}
	r.recordSize(about)
	replicas := 1
	if about.Cluster != nil {
		replicas = max(replicas, about.Cluster.Replicas)
	}
	r.replicas.Store(int32(min(replicas, 1<<10)))
	return nil
}

// recordSize stores the database's update and document counts, and calls OnShrunk if either has
// decreased. The update count is the numeric prefix of CouchDB's update sequence.
func (r *Registry) recordSize(about *kivik.DBStats) {
	count, _, _ := strings.Cut(about.UpdateSeq, "-")
	updates, _ := strconv.ParseInt(count, 10, 64)
	fewerUpdates, fewerDocuments := r.updates.Swap(updates) > updates, r.documents.Swap(about.DocCount) > about.DocCount
	if (fewerUpdates || fewerDocuments) && r.opts.OnShrunk != nil {
		r.opts.OnShrunk()
	}
}

// isReplicated reports whether CouchDB keeps more than one replica of each entry. If so, a read may
// be out of date. A cluster serves every listing from a single replica, which may have missed a
// write. It also serves a document from a single replica if the others are slow.
//
// An entry read from a cluster is therefore trusted only after it has been rewritten. The rewrite
// succeeds only if most replicas have the revision that was read.
func (r *Registry) isReplicated(ctx context.Context) (bool, error) {
	if r.replicas.Load() == 0 {
		if err := r.checkDatabase(ctx); err != nil {
			return false, err
		}
	}
	return r.replicas.Load() > 1, nil
}

// confirm verifies that entries read from a cluster are current, by rewriting them unchanged. If a
// rewrite fails because the entry has changed or came from a stale replica, confirm replaces that
// element of entries with the current value.
func (r *Registry) confirm(ctx context.Context, entries []leaseclient.Registered, revs []string) error {
	if len(entries) == 0 {
		return nil
	}
	docs := make([]any, len(entries))
	for i, e := range entries {
		docs[i] = r.encodeEntry(e, revs[i])
	}
	results, err := r.client.DB(r.opts.Database).BulkDocs(ctx, docs)
	if err != nil {
		return fmt.Errorf("verify registry entries with a quorum write: %w", err)
	}
	confirmed := make(map[string]bool, len(results))
	for _, res := range results {
		confirmed[res.ID] = res.Error == nil
	}
	for i, e := range entries {
		if confirmed[r.idOf(e.Identity)] {
			continue
		}
		if entries[i], err = r.Lookup(ctx, e.Identity); err != nil {
			return err
		}
	}
	return nil
}

// probe is a document that is written only to check that a quorum of replicas is reachable. Its ID
// can't collide with the documents of any namespace.
type probe struct {
	ID        string `json:"_id"`
	Rev       string `json:"_rev,omitempty"`
	UpdatedAt string `json:"updated_at"`
}

// probeID returns an ID for a probe document that CouchDB will place in the same shard as docID.
// CouchDB picks the shard from the CRC-32 of the ID. This function assumes that there are at most
// 256 shards.
func probeID(docID string) string {
	part := crc32.ChecksumIEEE([]byte(docID)) >> 24
	for n := 0; ; n++ {
		if id := fmt.Sprintf("quorum-%02x-%d", part, n); crc32.ChecksumIEEE([]byte(id))>>24 == part {
			return id
		}
	}
}

// checkQuorum returns an error unless a majority of a document's replicas are writable. It writes a
// probe document to the same shard, because CouchDB reports a missed quorum only when it stores a
// new revision.
func (r *Registry) checkQuorum(ctx context.Context, docID string) error {
	db := r.client.DB(r.opts.Database)
	id := probeID(docID)
	pauses := conflictBackoff()
	for range maxAttempts {
		var p probe
		if err := db.Get(ctx, id).ScanDoc(&p); err != nil && kivik.HTTPStatus(err) != http.StatusNotFound {
			return fmt.Errorf("read the registry's quorum probe document: %w", err)
		}
		_, err := db.Put(ctx, id, probe{ID: id, Rev: p.Rev, UpdatedAt: now()})
		if kivik.HTTPStatus(err) != http.StatusConflict {
			if err != nil {
				return fmt.Errorf("write the registry's quorum probe document: %w", err)
			}
			return nil
		}
		if !pauses.Wait(ctx) {
			return ctx.Err()
		}
	}
	return errors.New("write the registry's quorum probe document: gave up after repeated conflicts with other writers")
}
