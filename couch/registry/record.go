package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// head holds the metadata fields that CouchDB adds to a document.
type head struct {
	ID        string   `json:"_id"`
	Rev       string   `json:"_rev,omitempty"`
	Conflicts []string `json:"_conflicts,omitempty"`
}

func (h head) revisions() head { return h }

// record is a handle for reading and updating one registry document. D is the stored JSON form, and
// T is the decoded value.
type record[D interface{ revisions() head }, T any] struct {
	r  *Registry
	id string
	// none is the value to return if the document doesn't exist.
	none   T
	decode func(d *D) (T, error)
	// merge combines the values of two conflicting revisions into one.
	merge func(a, b T) T
	// encode converts v to the document that replaces revision rev. It returns false if v is empty
	// and doesn't need to be stored.
	encode func(v T, rev string) (D, bool)
}

// read returns the document's metadata and its value, merged across all conflicting revisions. If
// the document doesn't exist, it returns an empty head and x.none.
func (x record[D, T]) read(ctx context.Context) (head, T, error) {
	db := x.r.client.DB(x.r.opts.Database)
	var d D
	err := db.Get(ctx, x.id, kivik.Param("conflicts", true)).ScanDoc(&d)
	if kivik.HTTPStatus(err) == http.StatusNotFound {
		return head{}, x.none, nil
	}
	if err != nil {
		return head{}, x.none, fmt.Errorf("read a registry entry: %w", err)
	}
	known, err := x.decode(&d)
	if err != nil {
		return head{}, x.none, err
	}
	for _, rev := range d.revisions().Conflicts {
		var other D
		if err := db.Get(ctx, x.id, kivik.Rev(rev)).ScanDoc(&other); err != nil {
			return head{}, x.none, fmt.Errorf("read a revision of a registry entry: %w", err)
		}
		also, err := x.decode(&other)
		if err != nil {
			return head{}, x.none, err
		}
		known = x.merge(known, also)
	}
	return d.revisions(), known, nil
}

// update reads the document, applies f and writes the result, retrying after a conflict. In a
// cluster it reads the document again after writing, because two conflicting writers can both be
// told that they succeeded.
func (x record[D, T]) update(ctx context.Context, f func(known T) (T, error)) error {
	ctx, cancel := context.WithTimeout(ctx, x.r.opts.Timeout)
	defer cancel()
	replicated, err := x.r.isReplicated(ctx)
	if err != nil {
		return err
	}
	db := x.r.client.DB(x.r.opts.Database)
	written, reached, broken := "", false, false
	pauses := conflictBackoff()
	for attempt := range maxAttempts {
		stored, known, err := x.read(ctx)
		if err != nil {
			return err
		}
		if written != "" && stored.Rev == written && len(stored.Conflicts) == 0 {
			return nil
		}
		next, err := f(known)
		if err != nil {
			return err
		}
		doc, needed := x.encode(next, stored.Rev)
		if !needed {
			// There is nothing to write, but the read could have come from a stale replica. Trust
			// it only if it was made after a successful quorum check.
			if reached {
				return nil
			}
			if err := x.r.checkQuorum(ctx, x.id); err != nil {
				return err
			}
			reached = true
			continue
		}
		written, err = db.Put(ctx, x.id, doc)
		switch {
		case err == nil:
			x.r.updates.Add(1)
			// Delete the conflicting revisions, whose values this write includes. Errors are
			// harmless, because the next read merges any remaining revision again.
			for _, rev := range stored.Conflicts {
				_, _ = db.Delete(ctx, x.id, rev)
			}
			if !replicated {
				return nil
			}
		case kivik.HTTPStatus(err) == http.StatusConflict:
			written = ""
			if !pauses.Wait(ctx) {
				return fmt.Errorf("write a registry entry: %w", ctx.Err())
			}
		case kivik.HTTPStatus(err) == http.StatusNotFound && attempt == 0:
			if err := x.r.checkDatabase(ctx); err != nil {
				return err
			}
		case connectionBroke(err) && !broken:
			// CouchDB may or may not have stored the write. Reread the entry and retry, but only
			// once.
			broken = true
		default:
			return fmt.Errorf("write a registry entry: %w", err)
		}
	}
	return errors.New("write a registry entry: gave up after repeated conflicts; " +
		"either other writers keep changing the entry, or too few CouchDB nodes have its latest revision")
}

// connectionBroke reports whether a request failed because its connection was lost, as opposed to a
// timeout or a missed quorum. CouchDB can close an idle connection without notice.
func connectionBroke(err error) bool {
	e, ok := errors.AsType[*url.Error](err)
	return ok && !e.Timeout() && !errors.Is(err, errTooFewNodes)
}

// conflictBackoff returns the backoff to use after a write conflict, which makes it less likely
// that concurrent writers of an entry collide again.
func conflictBackoff() retry.Backoff {
	return retry.Backoff{First: 4 * time.Millisecond, Max: 60 * time.Millisecond}
}
