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

// Default values for [Options], and the registry's limits.
const (
	// DefaultDatabase is the default name of the registry's CouchDB database.
	DefaultDatabase = "fencerider-registry"
	// DefaultTimeout is the default timeout for one registry call.
	DefaultTimeout = 5 * time.Second
	// MaxPage is the maximum number of entries that [Registry.Page] returns at a time.
	MaxPage = 1000
	// maxAttempts limits the read-modify-write attempts on a document that other writers are
	// changing concurrently.
	maxAttempts = 16
	// maxShards is the maximum number of shards in a namespace. reservationsPerRead is the number
	// of shard reservations that one request reads.
	maxShards, reservationsPerRead = 4096, 256
)

// Options configure a [Registry].
type Options struct {
	// Couch is the CouchDB server, with credentials that can write to the registry database. It
	// must have its own connection pool, so that workers' requests can't delay the registration of
	// a lease.
	Couch client.Couch
	// Database is the name of the registry database. It is created if it is missing and the
	// credentials allow that. The default is [DefaultDatabase].
	Database string
	// Namespace is the lease store's namespace. Several namespaces can share one registry database.
	Namespace string
	// Timeout is the timeout for one registry call. The default is [DefaultTimeout].
	Timeout time.Duration
	// OnShrunk, if set, is called when [Registry.Ready] finds that the database has fewer updates
	// or documents than before, as happens after it is deleted or restored from a backup. It must
	// not block.
	OnShrunk func()
}

// ErrCorrupt is wrapped by the error that a call returns when it reads a malformed registry entry.
// The entry is left unchanged.
var ErrCorrupt = errors.New("registry entry is corrupt")

// Registry records fencing tokens in a CouchDB database. It implements [leaseclient.Registry] and
// [leaseclient.Reserver], and is safe for concurrent use. Close it when done.
type Registry struct {
	opts   Options
	client client.Kivik
	// replicas is the number of replicas that CouchDB keeps of each entry. It is zero until the
	// database has been checked.
	replicas atomic.Int32
	// updates and documents are the database's update and document counts as of the last check.
	// updates also includes this process's writes since then.
	updates, documents atomic.Int64
	reads              sharedReads
}

var (
	_ leaseclient.Registry = (*Registry)(nil)
	_ leaseclient.Reserver = (*Registry)(nil)
)

// Open validates the options and returns a Registry. It doesn't connect to CouchDB.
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
		return fmt.Errorf("create the registry database %s: %w", r.opts.Database, err)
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

// Page implements [leaseclient.Registry]. The cursor is the document ID of the first entry on the
// next page.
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

// Ready creates the registry database if necessary and verifies that it can be read. Authentication
// and permission failures are returned with their own error codes, because retrying won't fix them.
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
