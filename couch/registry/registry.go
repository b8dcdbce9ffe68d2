package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/go-kivik/kivik/v4"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
)

// Defaults and bounds of [Options].
const (
	// DefaultDatabase is the name of the database.
	DefaultDatabase = "fencerider-registry"
	// DefaultTimeout bounds one call.
	DefaultTimeout = 5 * time.Second
	// MaxPage bounds a page.
	MaxPage = 1000
	// maxAttempts bounds how often an entry is read again because somebody else has
	// changed it.
	maxAttempts = 16
	// maxShards is the most shards that a namespace has, and reservationsPerRead how many of them one request reads.
	maxShards, reservationsPerRead = 4096, 256
)

// Options configure a [Registry].
type Options struct {
	// Couch is the server, with credentials that may write the database. Its connections are the registry's own, so that no
	// request of a worker keeps a registration waiting.
	Couch client.Couch
	// Database is created if it is missing and the credentials allow it; default [DefaultDatabase].
	Database string
	// Namespace is that of the lease store. Several may share a database.
	Namespace string
	// Timeout bounds one call; [DefaultTimeout].
	Timeout time.Duration
	// OnShrunk, if set, is told when [Registry.Ready] finds fewer updates or documents in the database than
	// before, as after a deletion or a restore. It must not block.
	OnShrunk func()
}

// ErrCorrupt is wrapped by the error of a call that has read a malformed entry. The entry is left unchanged.
var ErrCorrupt = errors.New("registry entry is damaged")

// Registry implements [leaseclient.Registry] and [leaseclient.Reserver]. It is safe for concurrent use.
// Close it when done.
type Registry struct {
	opts   Options
	client client.Kivik
	// replicas is how many replicas the server keeps of an entry; zero while it is not known.
	replicas atomic.Int32
	// updates and documents are the counts of the database at its last check. updates includes the own writes since.
	updates, documents atomic.Int64
	reads              sharedReads
}

var (
	_ leaseclient.Registry = (*Registry)(nil)
	_ leaseclient.Reserver = (*Registry)(nil)
)

// Open returns a registry. It does not connect.
func Open(o Options) (*Registry, error) {
	if o.Couch.Validate() != nil {
		return nil, &leaseclient.InvalidError{Field: "registry", Reason: "needs the http or https URL of a CouchDB"}
	}
	if o.Namespace == "" {
		return nil, &leaseclient.InvalidError{Field: "registry", Reason: "needs the namespace of the lease store"}
	}
	if o.Database == "" {
		o.Database = DefaultDatabase
	}
	if o.Timeout <= 0 {
		o.Timeout = DefaultTimeout
	}
	server := o.Couch.WithMiddleware(func(next http.RoundTripper) http.RoundTripper { return quorumTransport{next} })
	return &Registry{opts: o, client: server.Kivik(client.MaxResponse)}, nil
}

// Close closes idle connections.
func (r *Registry) Close() error {
	r.opts.Couch.Close()
	return nil
}

func (r *Registry) create(ctx context.Context) error {
	err := r.client.CreateDB(ctx, r.opts.Database)
	if err != nil && kivik.HTTPStatus(err) != http.StatusPreconditionFailed {
		return fmt.Errorf("create the database %s of the registry: %w", r.opts.Database, err)
	}
	return nil
}

// Register implements [leaseclient.Registry].
func (r *Registry) Register(ctx context.Context, id leaseclient.Identity, token uint64, leaseID, request string) error {
	return r.entryRecord(id).update(ctx, func(known leaseclient.Registered) (leaseclient.Registered, error) {
		if token < known.Token || token <= known.RevokedThrough || token == known.Token && leaseID != known.LeaseID {
			return known, &leaseclient.RegistryError{Known: known, Token: token, LeaseID: leaseID}
		}
		known.Token, known.LeaseID, known.Requests = token, leaseID, appendRequests(known.Requests, request)
		return known, nil
	})
}

// Revoke implements [leaseclient.Registry].
func (r *Registry) Revoke(ctx context.Context, id leaseclient.Identity, token uint64) error {
	return r.entryRecord(id).update(ctx, func(known leaseclient.Registered) (leaseclient.Registered, error) {
		known.RevokedThrough = max(known.RevokedThrough, token)
		return known, nil
	})
}

// Lookup implements [leaseclient.Registry].
func (r *Registry) Lookup(ctx context.Context, id leaseclient.Identity) (leaseclient.Registered, error) {
	ctx, cancel := context.WithTimeout(ctx, r.opts.Timeout)
	defer cancel()
	replicated, err := r.isReplicated(ctx)
	if err != nil {
		return leaseclient.Registered{Identity: id}, err
	}
	if !replicated {
		return r.lookup(ctx, r.entryRecord(id))
	}
	known := leaseclient.Registered{Identity: id}
	err = r.entryRecord(id).update(ctx, func(k leaseclient.Registered) (leaseclient.Registered, error) {
		known = k
		return k, nil
	})
	return known, err
}

// Page implements [leaseclient.Registry]. The cursor is the id of the next entry's document.
func (r *Registry) Page(ctx context.Context, after string, limit int) ([]leaseclient.Registered, string, error) {
	ctx, cancel := context.WithTimeout(ctx, r.opts.Timeout)
	defer cancel()
	replicated, err := r.isReplicated(ctx)
	if err != nil {
		return nil, "", err
	}
	limit = min(max(limit, 1), MaxPage)
	if after == "" {
		after = r.prefix()
	}
	rows := r.client.DB(r.opts.Database).AllDocs(ctx, kivik.Params(map[string]any{
		"include_docs": true, "conflicts": true, "startkey": after, "endkey": r.prefix() + "\ufff0", "limit": limit + 1,
	}))
	defer func() { _ = rows.Close() }()
	var out []leaseclient.Registered
	var revs []string
	next := ""
	for rows.Next() {
		var d document
		if err := rows.ScanDoc(&d); err != nil {
			return nil, "", fmt.Errorf("read the registry: %w", err)
		}
		if len(out) == limit {
			next = d.ID
			continue
		}
		known, err := r.decodeEntry(&d)
		if err == nil && len(d.Conflicts) > 0 {
			_, known, err = r.entryRecord(known.Identity).read(ctx)
		}
		if err != nil {
			return nil, "", err
		}
		out, revs = append(out, known), append(revs, d.Rev)
	}
	if err := rows.Err(); kivik.HTTPStatus(err) == http.StatusNotFound {
		return nil, "", nil
	} else if err != nil {
		return nil, "", fmt.Errorf("read the registry: %w", err)
	}
	if replicated {
		err = r.confirm(ctx, out, revs)
	}
	return out, next, err
}

// Ready makes sure that the database exists and can be read. A wrong login has its own code, since a retry does not help.
func (r *Registry) Ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.opts.Timeout)
	defer cancel()
	err := r.checkDatabase(ctx)
	switch kivik.HTTPStatus(err) {
	case http.StatusUnauthorized:
		return &leaseclient.Error{Code: leaseclient.CodeInvalidCredential, Op: "read the registry", Err: err}
	case http.StatusForbidden:
		return &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "read the registry", Err: err}
	}
	return err
}
