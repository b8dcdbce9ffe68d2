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

// head has the fields that CouchDB adds to every document.
type head struct {
	ID        string   `json:"_id"`
	Rev       string   `json:"_rev,omitempty"`
	Conflicts []string `json:"_conflicts,omitempty"`
}

func (h head) revisions() head { return h }

// record is one document of the registry. D is its stored form, and T its decoded value.
type record[D interface{ revisions() head }, T any] struct {
	r  *Registry
	id string
	// none is the value of a missing document.
	none   T
	decode func(d *D) (T, error)
	// merge joins two conflicting revisions.
	merge func(a, b T) T
	// encode returns false for a value that needs no document.
	encode func(v T, rev string) (D, bool)
}

// read returns the head of the document, which is empty without one, and the merged value of all its conflicting
// revisions.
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

// update replaces the document with the result of f, and retries after a conflict. In a cluster it reads once more
// after its write: two writers can both be told that they have succeeded there.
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
			// There is nothing to write. The read is valid if most replicas were reachable.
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
			// The losing revisions were merged into this write. If a deletion fails, the next read merges that revision again.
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
			// CouchDB may have the write or not. The entry is read again, and written again.
			broken = true
		default:
			return fmt.Errorf("write a registry entry: %w", err)
		}
	}
	return errors.New("write a registry entry: others change it all the time, or too few nodes of the cluster have its latest revision")
}

// connectionBroke reports whether a request has no response because its connection ended. CouchDB can close an idle
// connection without notice.
func connectionBroke(err error) bool {
	e, ok := errors.AsType[*url.Error](err)
	return ok && !e.Timeout() && !errors.Is(err, errTooFewNodes)
}

// conflictBackoff keep several writers of one entry from colliding again.
func conflictBackoff() retry.Backoff {
	return retry.Backoff{First: 4 * time.Millisecond, Max: 60 * time.Millisecond}
}
